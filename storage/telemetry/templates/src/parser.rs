//! The syntax tree. As in Go, an unknown function or variable is a mistake of syntax.

use crate::lexer::{Piece, Token, split_template};
use crate::value::Value;
use crate::{builtins, functions};
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::vec::IntoIter;

/// The most bytes of a template.
const SOURCE_BYTES_MAX: usize = 16 << 10;

/// The deepest nesting of blocks and parentheses. Each `else if` nests.
const DEPTH_MAX: usize = 40;

/// The variables that Prometheus declares, with the fields of the data that they hold.
pub(crate) const PREDECLARED: [(&str, &str); 4] = [
    ("labels", "Labels"),
    ("externalLabels", "ExternalLabels"),
    ("externalURL", "ExternalURL"),
    ("value", "Value"),
];

/// A template that is known to be well-formed.
#[derive(Debug)]
pub struct Template {
    pub(crate) body: Vec<Node>,
    pub(crate) definitions: BTreeMap<String, Vec<Node>>,
}

#[derive(Debug)]
pub(crate) enum Node {
    Text(String),
    Action(Pipeline),
    Block { kind: BlockKind, pipeline: Pipeline, body: Vec<Node>, otherwise: Vec<Node> },
    Call(String, Option<Pipeline>),
    Break,
    Continue,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum BlockKind {
    If,
    With,
    Range,
}

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    /// The variables that get its value.
    pub(crate) variables: Vec<String>,
    /// Whether they exist already.
    pub(crate) is_assignment: bool,
    /// Each is a function, method or value, and its arguments. None is empty.
    pub(crate) commands: Vec<Vec<Operand>>,
}

#[derive(Debug)]
pub(crate) struct Operand {
    pub(crate) term: Term,
    pub(crate) fields: Vec<String>,
}

#[derive(Debug)]
pub(crate) enum Term {
    Literal(Value),
    Dot,
    Variable(String),
    Function(String),
    Parentheses(Pipeline),
}

type Tokens = Peekable<IntoIter<Token>>;

/// What ended a list of nodes.
enum ListEnd {
    Input,
    End,
    /// With the rest of its action.
    Else(Tokens),
}

struct Parser {
    pieces: IntoIter<Piece>,
    definitions: BTreeMap<String, Vec<Node>>,
    /// Those in scope.
    variables: Vec<String>,
    is_in_range: bool,
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > SOURCE_BYTES_MAX {
            return Err(format!("a template has at most {SOURCE_BYTES_MAX} bytes: {}", text.len()));
        }
        let variables = PREDECLARED.iter().map(|(name, _)| *name).chain([""]).map(str::to_owned).collect();
        let pieces = split_template(text)?.into_iter();
        let mut parser = Parser { pieces, definitions: BTreeMap::new(), variables, is_in_range: false };
        match parser.list(0)? {
            (body, ListEnd::Input) => Ok(Self { body, definitions: parser.definitions }),
            _ => Err("{{ end }} or {{ else }} belongs to no block".to_owned()),
        }
    }
}

impl Parser {
    fn list(&mut self, depth: usize) -> Result<(Vec<Node>, ListEnd), String> {
        let mut nodes = Vec::new();
        loop {
            let mut tokens = match self.pieces.next() {
                None => return Ok((nodes, ListEnd::Input)),
                Some(Piece::Text(text)) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Some(Piece::Action(tokens)) => tokens.into_iter().peekable(),
            };
            let is_keyword = |token: &Token| matches!(token, Token::Word(word) if !is_function(word));
            match tokens.next_if(is_keyword) {
                Some(Token::Word(word)) if word == "else" => return Ok((nodes, ListEnd::Else(tokens))),
                Some(Token::Word(word)) if word == "end" => {
                    return expect_no_more(tokens).map(|()| (nodes, ListEnd::End));
                }
                Some(Token::Word(word)) => nodes.extend(self.statement(&word, tokens, depth)?),
                _ => nodes.push(Node::Action(self.whole_pipeline(tokens, 1, depth)?)),
            }
        }
    }

    fn statement(&mut self, keyword: &str, mut tokens: Tokens, depth: usize) -> Result<Option<Node>, String> {
        Ok(Some(match keyword {
            "if" => self.block(BlockKind::If, tokens, depth)?,
            "with" => self.block(BlockKind::With, tokens, depth)?,
            "range" => self.block(BlockKind::Range, tokens, depth)?,
            "break" | "continue" if !self.is_in_range => return Err(format!("{keyword} is outside a range")),
            "break" => expect_no_more(tokens).map(|()| Node::Break)?,
            "continue" => expect_no_more(tokens).map(|()| Node::Continue)?,
            "define" if depth > 0 => return Err("define is inside a block".to_owned()),
            "define" => {
                let name = template_name(&mut tokens)?;
                expect_no_more(tokens)?;
                return self.define(name, depth).map(|()| None);
            }
            "template" | "block" => {
                let name = template_name(&mut tokens)?;
                let data =
                    tokens.peek().is_some().then(|| self.whole_pipeline(tokens, 0, depth)).transpose()?;
                if keyword == "block" {
                    self.define(name.clone(), depth)?;
                }
                Node::Call(name, data)
            }
            _ => return Err(unknown_function(keyword)),
        }))
    }

    fn define(&mut self, name: String, depth: usize) -> Result<(), String> {
        let variables = std::mem::replace(&mut self.variables, vec![String::new()]);
        let was_in_range = std::mem::take(&mut self.is_in_range);
        let body = self.list_until_end(deeper(depth)?)?;
        (self.variables, self.is_in_range) = (variables, was_in_range);
        self.definitions.insert(name, body);
        Ok(())
    }

    fn block(&mut self, kind: BlockKind, tokens: Tokens, depth: usize) -> Result<Node, String> {
        let (depth, scope, was_in_range) = (deeper(depth)?, self.variables.len(), self.is_in_range);
        let is_range = kind == BlockKind::Range;
        let pipeline = self.whole_pipeline(tokens, 1 + usize::from(is_range), depth)?;
        self.is_in_range |= is_range;
        let (body, end) = self.list(depth)?;
        self.is_in_range = was_in_range;
        let otherwise = match end {
            ListEnd::Input => return Err(MISSING_END.to_owned()),
            ListEnd::End => Vec::new(),
            ListEnd::Else(mut tokens) => match (tokens.next(), kind) {
                (None, _) => self.list_until_end(depth)?,
                (Some(Token::Word(word)), BlockKind::If) if word == "if" => {
                    vec![self.block(kind, tokens, depth)?]
                }
                (Some(Token::Word(word)), BlockKind::With) if word == "with" => {
                    vec![self.block(kind, tokens, depth)?]
                }
                _ => return Err("else may be followed only by its block's keyword, if or with".to_owned()),
            },
        };
        self.variables.truncate(scope);
        Ok(Node::Block { kind, pipeline, body, otherwise })
    }

    fn list_until_end(&mut self, depth: usize) -> Result<Vec<Node>, String> {
        match self.list(depth)? {
            (nodes, ListEnd::End) => Ok(nodes),
            _ => Err(MISSING_END.to_owned()),
        }
    }

    fn whole_pipeline(
        &mut self,
        tokens: Tokens,
        variables_max: usize,
        depth: usize,
    ) -> Result<Pipeline, String> {
        let mut all = Vec::from_iter(tokens);
        let mut pipeline = Pipeline::default();
        if let Some(at) = all.iter().position(|token| matches!(token, Token::Declare | Token::Assign)) {
            pipeline.is_assignment = all[at] == Token::Assign;
            for variable in all[..at].split(|token| *token == Token::Comma) {
                match variable {
                    [Token::Variable(name, fields)]
                        if fields.is_empty() && pipeline.variables.len() < variables_max =>
                    {
                        pipeline.variables.push(name.clone());
                    }
                    _ => return Err("a variable, or in a range two, must stand before := or =".to_owned()),
                }
            }
            all.drain(..=at);
        }
        let mut tokens = all.into_iter().peekable();
        pipeline.commands = self.commands(&mut tokens, depth)?;
        expect_no_more(tokens)?;
        match pipeline.is_assignment {
            true => pipeline.variables.iter().try_for_each(|name| self.check_variable(name))?,
            false => self.variables.extend(pipeline.variables.iter().cloned()),
        }
        Ok(pipeline)
    }

    /// Stops before a closing parenthesis.
    fn commands(&self, tokens: &mut Tokens, depth: usize) -> Result<Vec<Vec<Operand>>, String> {
        let (mut commands, mut command) = (Vec::new(), Vec::new());
        while let Some(token) = tokens.next_if(|token| !matches!(token, Token::Close(_))) {
            match token {
                Token::Pipe if !command.is_empty() => commands.push(std::mem::take(&mut command)),
                token => command.push(self.operand(token, tokens, depth)?),
            }
        }
        commands.extend((!command.is_empty()).then_some(command));
        if commands.is_empty() { Err("an action needs a value".to_owned()) } else { Ok(commands) }
    }

    fn operand(&self, token: Token, tokens: &mut Tokens, depth: usize) -> Result<Operand, String> {
        let (term, fields) = match token {
            Token::Literal(value) => (Term::Literal(value), Vec::new()),
            Token::Dot(fields) => (Term::Dot, fields),
            Token::Variable(name, fields) => {
                self.check_variable(&name).map(|()| (Term::Variable(name), fields))?
            }
            Token::Word(name) if is_function(&name) => (Term::Function(name), Vec::new()),
            Token::Word(name) => return Err(unknown_function(&name)),
            Token::Open => {
                let commands = self.commands(tokens, deeper(depth)?)?;
                let Some(Token::Close(fields)) = tokens.next() else {
                    return Err("( is not closed".to_owned());
                };
                (Term::Parentheses(Pipeline { commands, ..Pipeline::default() }), fields)
            }
            _ => return Err("expected a value, got punctuation".to_owned()),
        };
        Ok(Operand { term, fields })
    }

    fn check_variable(&self, name: &str) -> Result<(), String> {
        match self.variables.iter().any(|known| known == name) {
            true => Ok(()),
            false => Err(format!("undefined variable: ${name}")),
        }
    }
}

const MISSING_END: &str = "a block lacks its {{ end }}";

fn is_function(name: &str) -> bool {
    matches!(name, "and" | "or") || builtins::find(name).is_some() || functions::find(name).is_some()
}

fn unknown_function(name: &str) -> String {
    format!("unknown function: {name}")
}

fn deeper(depth: usize) -> Result<usize, String> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(format!("a template nests at most {DEPTH_MAX} deep")) }
}

fn expect_no_more(mut tokens: Tokens) -> Result<(), String> {
    tokens.next().map_or(Ok(()), |_| Err("an action goes on after its end".to_owned()))
}

fn template_name(tokens: &mut Tokens) -> Result<String, String> {
    match tokens.next() {
        Some(Token::Literal(Value::Text(name))) => Ok(name.to_string()),
        _ => Err("expected a template's name in quotes".to_owned()),
    }
}
