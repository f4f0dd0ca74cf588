//! Walks a template's tree, within limits on steps, depth and output.

use crate::functions::{self, Expander};
use crate::parser::{BlockKind, Node, Operand, PREDECLARED, Pipeline, Template, Term};
use crate::printf::display;
use crate::value::{Value, check_text_bytes};
use crate::{builtins, time};
use service_series::Labels;

/// An expansion ends when it has written this much.
pub const OUTPUT_BYTES_MAX: usize = 8 << 10;

/// The steps of one expansion.
const STEPS_MAX: usize = 200_000;

/// Handling this much data counts as a step.
const BYTES_PER_STEP: usize = 32;

/// The deepest nesting of blocks and of templates that call each other.
const DEPTH_MAX: usize = 64;

/// How a list of nodes ended.
#[derive(PartialEq)]
enum ControlFlow {
    Completed,
    Break,
    Continue,
    OutputFull,
}

struct Executor<'a, 'b> {
    expander: &'a mut Expander<'b>,
    template: &'a Template,
    /// The innermost last. `$` has the empty name.
    variables: Vec<(&'a str, Value)>,
    output: String,
    last_step: usize,
}

impl Expander<'_> {
    /// Expands `template` for a series and its value. The result is cut at [`OUTPUT_BYTES_MAX`].
    ///
    /// # Errors
    /// If a function fails, a value has the wrong type, or the template takes too many steps.
    pub fn expand(&mut self, template: &Template, labels: &Labels, value: f64) -> Result<String, String> {
        let fields = [
            ("Labels", Value::Labels(labels.clone())),
            ("ExternalLabels", Value::Labels(self.external_labels.clone())),
            ("ExternalURL", Value::Text(self.external_url.clone())),
            ("Value", Value::Float(value)),
        ];
        let data = Value::Struct(fields.into());
        let mut variables = vec![("", data.clone())];
        for (name, field) in PREDECLARED {
            variables.push((name, data.field(field)?));
        }
        let last_step = self.steps + STEPS_MAX;
        let mut executor = Executor { expander: self, template, variables, output: String::new(), last_step };
        executor.run(&template.body, &data, 0)?;
        Ok(executor.output)
    }
}

impl<'a> Executor<'a, '_> {
    fn run(&mut self, nodes: &'a [Node], dot: &Value, depth: usize) -> Result<ControlFlow, String> {
        if depth > DEPTH_MAX {
            return Err(format!("templates and blocks nest at most {DEPTH_MAX} deep"));
        }
        for node in nodes {
            self.charge(0)?;
            let flow = match node {
                Node::Text(text) => self.write(text),
                Node::Action(pipeline) => self.action(pipeline, dot)?,
                Node::Block { kind, pipeline, body, otherwise } => {
                    let scope = self.variables.len();
                    let flow = self.block(*kind, pipeline, [body, otherwise], dot, depth + 1)?;
                    self.variables.truncate(scope);
                    flow
                }
                Node::Call(name, data) => self.call_template(name, data.as_ref(), dot, depth + 1)?,
                Node::Break => ControlFlow::Break,
                Node::Continue => ControlFlow::Continue,
            };
            if flow != ControlFlow::Completed {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Completed)
    }

    /// Counts a step that handles `bytes`.
    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        self.expander.steps += 1 + bytes / BYTES_PER_STEP;
        match self.expander.steps > self.last_step {
            true => Err(format!("the template takes more than {STEPS_MAX} steps")),
            false => Ok(()),
        }
    }

    fn write(&mut self, text: &str) -> ControlFlow {
        let fitting = text.floor_char_boundary(OUTPUT_BYTES_MAX - self.output.len());
        self.output += &text[..fitting];
        if fitting < text.len() { ControlFlow::OutputFull } else { ControlFlow::Completed }
    }

    fn action(&mut self, pipeline: &'a Pipeline, dot: &Value) -> Result<ControlFlow, String> {
        let value = self.evaluate(pipeline, dot)?;
        if !pipeline.variables.is_empty() {
            return self.bind(pipeline, [value]).map(|()| ControlFlow::Completed);
        }
        self.charge(value.weight())?;
        Ok(if value == Value::Nil { self.write("<no value>") } else { self.write(&display(&value)) })
    }

    fn block(
        &mut self,
        kind: BlockKind,
        pipeline: &'a Pipeline,
        [body, otherwise]: [&'a [Node]; 2],
        dot: &Value,
        depth: usize,
    ) -> Result<ControlFlow, String> {
        let value = self.evaluate(pipeline, dot)?;
        if kind != BlockKind::Range || !value.is_true() {
            self.bind(pipeline, [value.clone(), value.clone()])?;
        }
        match kind {
            _ if !value.is_true() => self.run(otherwise, dot, depth),
            BlockKind::If => self.run(body, dot, depth),
            BlockKind::With => self.run(body, &value, depth),
            BlockKind::Range => self.range(pipeline, body, &value, depth),
        }
    }

    fn range(
        &mut self,
        pipeline: &'a Pipeline,
        body: &'a [Node],
        over: &Value,
        depth: usize,
    ) -> Result<ControlFlow, String> {
        self.charge(over.weight())?;
        let entries: Box<dyn Iterator<Item = (Value, Value)>> = match over {
            Value::Int(count) => Box::new((0..*count).map(|index| (Value::Int(index), Value::Int(index)))),
            _ => {
                Box::new(over.entries().ok_or_else(|| over.mismatch("something to range over"))?.into_iter())
            }
        };
        let scope = self.variables.len();
        for (key, element) in entries {
            self.charge(0)?;
            self.variables.truncate(scope);
            let skipped = usize::from(pipeline.variables.len() < 2);
            self.bind(pipeline, [key, element.clone()].into_iter().skip(skipped))?;
            match self.run(body, &element, depth)? {
                ControlFlow::Break => break,
                ControlFlow::OutputFull => return Ok(ControlFlow::OutputFull),
                ControlFlow::Completed | ControlFlow::Continue => {}
            }
        }
        Ok(ControlFlow::Completed)
    }

    fn call_template(
        &mut self,
        name: &str,
        data: Option<&Pipeline>,
        dot: &Value,
        depth: usize,
    ) -> Result<ControlFlow, String> {
        let body =
            self.template.definitions.get(name).ok_or_else(|| format!("undefined template: {name}"))?;
        let data = data.map_or(Ok(Value::Nil), |data| self.evaluate(data, dot))?;
        let callers = std::mem::replace(&mut self.variables, vec![("", data.clone())]);
        let flow = self.run(body, &data, depth);
        self.variables = callers;
        flow
    }

    /// Declares or assigns the variables of `pipeline`.
    fn bind(
        &mut self,
        pipeline: &'a Pipeline,
        values: impl IntoIterator<Item = Value>,
    ) -> Result<(), String> {
        for (name, value) in pipeline.variables.iter().zip(values) {
            match pipeline.is_assignment {
                true => *self.variable(name)? = value,
                false => self.variables.push((name, value)),
            }
        }
        Ok(())
    }

    fn variable(&mut self, name: &str) -> Result<&mut Value, String> {
        self.charge(self.variables.len())?;
        let found = self.variables.iter_mut().rev().find(|(known, _)| *known == name);
        found.map(|(_, value)| value).ok_or_else(|| format!("undefined variable: ${name}"))
    }

    fn evaluate(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(self.command(&command[0], &command[1..], piped, dot)?);
        }
        Ok(piped.unwrap_or(Value::Nil))
    }

    /// `piped` is the last argument.
    fn command(
        &mut self,
        head: &Operand,
        operands: &[Operand],
        piped: Option<Value>,
        dot: &Value,
    ) -> Result<Value, String> {
        self.charge(0)?;
        // `and` and `or` end at the first argument that decides.
        let deciding = match &head.term {
            Term::Function(name) if name == "and" || name == "or" => Some(name == "or"),
            _ => None,
        };
        let mut arguments = Vec::new();
        for operand in operands {
            let argument = self.command(operand, &[], None, dot)?;
            self.charge(argument.weight())?;
            if deciding == Some(argument.is_true()) {
                return Ok(argument);
            }
            arguments.push(argument);
        }
        self.charge(piped.as_ref().map_or(0, Value::weight))?;
        arguments.extend(piped);
        let receiver = match &head.term {
            Term::Function(name) if deciding.is_some() => {
                return arguments.pop().ok_or_else(|| format!("{name} needs an argument"));
            }
            Term::Function(name) => {
                return self.call(name, &arguments).map_err(|why| format!("{name}: {why}"));
            }
            Term::Literal(value) => value.clone(),
            Term::Dot => dot.clone(),
            Term::Variable(name) => self.variable(name)?.clone(),
            Term::Parentheses(pipeline) => self.evaluate(pipeline, dot)?,
        };
        self.select(receiver, &head.fields, &arguments)
    }

    fn call(&mut self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        let result = match functions::find(name) {
            Some(function) => function(self.expander, arguments)?,
            None => builtins::find(name).expect("the parser has checked the name")(arguments)?,
        };
        self.check_result(result)
    }

    fn check_result(&mut self, result: Value) -> Result<Value, String> {
        if let Value::Text(text) = &result {
            check_text_bytes(text.len())?;
            self.charge(text.len())?;
        }
        Ok(result)
    }

    /// Follows fields and methods. The last gets the arguments.
    fn select(
        &mut self,
        mut value: Value,
        fields: &[String],
        mut arguments: &[Value],
    ) -> Result<Value, String> {
        for (index, name) in fields.iter().enumerate() {
            value = match value {
                Value::Time(_) | Value::Duration(_) => {
                    let taken = if index + 1 == fields.len() { std::mem::take(&mut arguments) } else { &[] };
                    time::call_method(&value, name, taken).map_err(|why| format!("{name}: {why}"))?
                }
                _ => value.field(name)?,
            };
            self.charge(0)?;
        }
        match arguments.is_empty() {
            true => self.check_result(value),
            false => Err("only a function or method takes arguments".to_owned()),
        }
    }
}
