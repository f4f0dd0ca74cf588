// The chat client. Events are numbered without gaps: after a disconnect the page sends its last number
// to any node that responds, and resends unacknowledged commands with the same stamp.

const $ = (id) => document.getElementById(id);
const make = (name, text, kind) => {
  const element = document.createElement(name);
  if (text !== undefined) element.textContent = text;
  if (kind) element.className = kind;
  return element;
};

const store = {
  get: (name) => { try { return localStorage.getItem(`chat.${name}`) ?? ""; } catch { return ""; } },
  set: (name, value) => { try { localStorage.setItem(`chat.${name}`, value); } catch { /* A browser may forbid it. */ } },
};

const others = document.body.dataset.nodes.split(" ").filter((node) => node && node !== location.host);
// Tells a join that the user asked for from those that follow a reconnect.
const JOIN_ID = "join";
const rooms = new Map();
const unsent = new Map();
let current = "lobby";
// State handed over by this page on a node that stopped responding.
if (location.hash.startsWith("#from=")) {
  try {
    const handover = JSON.parse(decodeURIComponent(location.hash.slice(6)));
    for (const name of ["nick", "secret", "rooms"]) store.set(name, handover[name]);
    handover.unsent.forEach((command) => unsent.set(command.id, { command }));
    current = handover.current;
  } catch { /* Ignore a malformed, hand-typed fragment. */ }
  history.replaceState(null, "", location.pathname);
}
let nick = store.get("nick");
let socket = null;
let isWelcomed = false;
let failures = 0;
let pause = 300;
let editing = null;
let lastId = 0;

const send = (command) => {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(command));
};

function room(name, title = name) {
  if (!rooms.has(name)) {
    rooms.set(name, { name, title, events: new Map(), times: new Map(), first: 0, last: null, unread: 0, mentions: 0, topic: "", people: [], read: 0, hasAll: false });
  }
  return rooms.get(name);
}

function remember() {
  store.set("rooms", JSON.stringify([...rooms.values()].map(({ name, title }) => [name, title])));
}

function connect() {
  // A secret from the node could be lost with its reply, and the name that it claimed would then count as taken.
  if (!store.get("secret")) store.set("secret", crypto.getRandomValues(new Uint32Array(4)).join("-"));
  isWelcomed = false;
  socket = new WebSocket(new URL("socket", import.meta.url).href.replace(/^http/, "ws"));
  socket.onopen = () => send({ do: "hello", nick, secret: store.get("secret") });
  socket.onmessage = ({ data }) => onMessage(JSON.parse(data));
  socket.onclose = ({ code }) => {
    if (!nick) return;
    $("status").textContent = "Not connected: trying again…";
    failures += 1;
    // 1013: the node is cut off from the cluster.
    if (failures > 3 || code === 1013) failOver();
    setTimeout(connect, pause);
    pause = Math.min(pause * 1.6, 5000);
  };
}

// Cross-origin responses are opaque, so any response counts as healthy and the page moves to that node.
function failOver() {
  const answers = others.map((node) => fetch(`${location.protocol}//${node}/healthz`, { mode: "no-cors", cache: "no-store" }).then(() => node));
  Promise.any(answers).then((node) => {
    const handover = { nick, secret: store.get("secret"), rooms: store.get("rooms"), current, unsent: [...unsent.values()].map(({ command }) => command) };
    location.replace(`${location.protocol}//${node}/chat#from=${encodeURIComponent(JSON.stringify(handover))}`);
  }, () => {});
}

function onMessage(message) {
  if (message.welcome) return welcome(message);
  if (message.number !== undefined && message.kind) return onEvent(message);
  if (message.here) { room(message.here).people = message.people; return drawPeople(); }
  if (message.typing) return typing(message);
  if (message.joined) return onJoined(message);
  if (message.history) return onHistory(message);
  if (message.found) return onSearchResults(message);
  if (message.private) {
    room(message.private, `@${message.who}`).title = `@${message.who}`;
    remember();
    if (message.id) show(message.private); else send({ do: "join", room: message.private, after: room(message.private).last ?? undefined });
    return drawRooms();
  }
  if (message.banned) { rooms.delete(message.banned); remember(); show("lobby"); }
  if (message.said !== undefined && message.id) unsent.delete(message.id);
  if (message.error) onError(message);
}

// A room is listed only when the node has accepted its name.
function join(name) {
  $("join-error").textContent = "";
  const command = { do: "join", room: name, after: rooms.get(name)?.last ?? undefined, id: JOIN_ID };
  unsent.set(JOIN_ID, { command });
  send(command);
}

function onJoined({ joined, topic, id }) {
  room(joined).topic = topic;
  if (id !== JOIN_ID) return drawHead();
  unsent.delete(id);
  $("join").reset();
  show(joined);
}

function onError({ error, id }) {
  const text = error.replace(/^[a-z_]+: /, "");
  // Another person has taken the name while the page was not connected.
  if (!isWelcomed && error.startsWith("bad_request")) {
    $("chat").hidden = true;
    $("hello").hidden = false;
  }
  if ($("chat").hidden) {
    $("hello").querySelector(".trouble").textContent = text;
    nick = "";
    socket.close();
    return;
  }
  // The node had no memory for a hello or a join. A new connection repeats them.
  if (!id && error.startsWith("overloaded")) setTimeout(socket.close.bind(socket), 5000);
  if (id && unsent.has(id)) {
    const { command } = unsent.get(id);
    unsent.delete(id);
    if (command.do === "say" && !$("say").text.value) $("say").text.value = command.text;
    drawMessages();
  }
  $(id === JOIN_ID && $("join").room.value ? "join-error" : "status").textContent = text;
}

function welcome(message) {
  isWelcomed = true;
  store.set("secret", message.secret);
  store.set("nick", nick);
  pause = 300;
  failures = 0;
  $("hello").hidden = true;
  $("chat").hidden = false;
  $("status").textContent = "";
  let known = [];
  try { known = JSON.parse(store.get("rooms") || "[]"); } catch { /* The page rewrites the list. */ }
  for (const [name, title] of [["lobby", "lobby"], ...known, ...Object.entries(message.private).map(([name, who]) => [name, `@${who}`])]) room(name, title);
  for (const { name, last } of rooms.values()) {
    room(name).read = Math.max(room(name).read, message.read[name] ?? 0);
    send({ do: "join", room: name, after: last ?? undefined });
  }
  for (const { command } of unsent.values()) send(command);
  show(rooms.has(current) ? current : "lobby");
}

const isMention = (event) => event.who !== nick && new RegExp(`(^|[^\\p{L}\\d])@?${nick.replace(/[.*+?^${}()|[\]\\]/g, "\\$&")}($|[^\\p{L}\\d])`, "iu").test(event.text ?? "");

function onEvent(event) {
  const own = room(event.room);
  if (own.times.get(event.number) === event.time) return;
  if (event.number <= (own.last ?? 0)) forgetFrom(own, event.number);
  own.times.set(event.number, event.time);
  if (own.last === null) own.first = event.number;
  own.last = event.number;
  apply(own, event);
  if (event.kind === "topic") { own.topic = event.text; drawHead(); }
  if (typing.who === event.who && event.room === current) $("status").textContent = typing.who = "";
  const isSeen = event.room === current && !document.hidden;
  if (event.of === undefined && event.who !== nick && event.number > own.read && !isSeen) {
    own.unread += 1;
    own.mentions += isMention(event) || event.room.startsWith("@") ? 1 : 0;
    drawRooms();
  }
  if (event.room === current) drawMessages();
}

// A restore has undone these events, and new ones reuse their numbers.
function forgetFrom(own, number) {
  for (const known of [own.events, own.times]) {
    for (const undone of known.keys()) if (undone >= number) known.delete(undone);
  }
  own.first = Math.min(own.first, number);
  own.read = Math.min(own.read, number - 1);
}

function apply(own, event) {
  const target = event.of === undefined ? event : own.events.get(event.of);
  if (event.of === undefined) own.events.set(event.number, event);
  else if (target) Object.assign(target, event.kind === "delete" ? { text: null } : { text: event.text, changed: true });
}

function onHistory({ history, events }) {
  const own = room(history);
  own.hasAll = events.length === 0 || events[0].number === 1;
  own.isLoading = false;
  const before = [...own.events.values()];
  own.events = new Map();
  events.forEach((event) => apply(own, event));
  before.forEach((event) => own.events.set(event.number, event));
  if (events.length) own.first = events[0].number;
  const list = $("messages");
  const left = list.scrollHeight - list.scrollTop;
  drawMessages();
  list.scrollTop = list.scrollHeight - left;
}

function onSearchResults({ events }) {
  const list = $("messages");
  list.replaceChildren(make("li", events.length ? `${events.length} found. Clear the search to go back.` : "Nothing was found.", "quiet"), ...events.map((event) => line(event, null)));
}

function words(text, into) {
  // Links are the only markup.
  for (const part of text.split(/(https?:\/\/[^\s<>"]+)/)) {
    if (/^https?:\/\//.test(part)) {
      const link = make("a", part);
      Object.assign(link, { href: part, rel: "noopener noreferrer", target: "_blank" });
      into.append(link);
    } else into.append(part);
  }
}

function line(event, before) {
  const item = make("li");
  item.dataset.number = event.number;
  const time = new Date(event.time);
  if (event.kind === "topic") {
    item.className = "quiet";
    item.textContent = `${event.who} has set the topic: ${event.text}`;
    return item;
  }
  if (event.kind === "me" || !before || before.who !== event.who || before.kind !== "say" || event.time - before.time > 300000) {
    item.className = "first";
    const who = make("span", event.kind === "me" ? `* ${event.who} ` : event.who, "who");
    const when = make("time", time.toLocaleString([], { dateStyle: time.toDateString() === new Date().toDateString() ? undefined : "short", timeStyle: "short" }));
    when.dateTime = time.toISOString();
    item.append(who, ...(event.kind === "me" ? [] : [when, make("br")]));
  }
  if (event.text === null) item.append(make("span", "deleted", "note"));
  else words(event.text, item);
  if (event.changed) item.append(make("span", " (edited)", "note"));
  if (isMention(event)) item.classList.add("mentioned");
  if (event.who === nick && event.text !== null && event.number) {
    const tools = make("span", undefined, "tools");
    const edit = make("button", "Edit");
    edit.onclick = () => begin(event);
    const remove = make("button", "Delete");
    remove.onclick = () => say({ do: "delete", room: event.room, number: event.number });
    tools.append(edit, " ", remove);
    item.append(tools);
  }
  return item;
}

function drawMessages() {
  if ($("search").text.value) return;
  const list = $("messages");
  const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 60;
  const lines = [];
  let before = null;
  for (const event of room(current).events.values()) {
    lines.push(line(event, before));
    before = event;
  }
  for (const { command } of unsent.values()) {
    if (command.do === "say" && command.room === current) {
      const item = line({ who: nick, kind: "say", text: command.text, time: Date.now(), number: 0 }, before);
      item.classList.add("waiting");
      lines.push(item);
    }
  }
  list.replaceChildren(...(lines.length ? lines : [make("li", "Nothing has been said here yet.", "quiet")]));
  if (isAtEnd) list.scrollTop = list.scrollHeight;
  $("newest").hidden = isAtEnd;
  mark();
}

function mark() {
  const own = room(current);
  if (document.hidden || own.last === null) return;
  if (own.unread || own.last > own.read) {
    own.read = own.last;
    own.unread = own.mentions = 0;
    clearTimeout(mark.timer);
    mark.timer = setTimeout(() => send({ do: "read", room: own.name, number: own.read }), 800);
    drawRooms();
  }
}

function drawRooms() {
  const all = [...rooms.values()];
  $("rooms").replaceChildren(...all.map((own) => {
    const item = make("li");
    const button = make("button", own.title);
    if (own.name === current) button.setAttribute("aria-current", "true");
    if (own.unread) {
      const count = make("span", own.mentions || own.unread, own.mentions ? "count mentioned" : "count");
      count.setAttribute("aria-label", own.mentions ? `${own.mentions} for you` : `${own.unread} unread`);
      button.append(count);
    }
    button.onclick = () => show(own.name);
    item.append(button);
    return item;
  }));
  const mentions = all.reduce((sum, own) => sum + own.mentions, 0);
  document.title = mentions ? `(${mentions}) Chat` : "Chat";
}

function drawPeople() {
  $("people").replaceChildren(...room(current).people.map((person) => {
    const item = make("li");
    if (person === nick) { item.textContent = `${person} (you)`; return item; }
    const button = make("button", person);
    button.title = `Write to ${person} alone`;
    button.onclick = () => { $("say").text.value = `/msg ${person} `; $("say").text.focus(); menu(false); };
    item.append(button);
    return item;
  }));
}

function drawHead() {
  $("room").textContent = room(current).title;
  $("topic").textContent = room(current).topic;
}

function menu(isOpen) {
  document.body.classList.toggle("open", isOpen);
  $("menu").setAttribute("aria-expanded", isOpen);
}

function show(name) {
  current = name;
  $("search").text.value = "";
  menu(false);
  drawHead();
  drawPeople();
  drawRooms();
  drawMessages();
  $("messages").scrollTop = $("messages").scrollHeight;
  remember();
}

function typing({ typing: name, who }) {
  if (name !== current) return;
  typing.who = who;
  $("status").textContent = `${who} is writing…`;
  clearTimeout(typing.timer);
  typing.timer = setTimeout(() => { if (typing.who) $("status").textContent = typing.who = ""; }, 3000);
}

function say(command) {
  lastId += 1;
  const id = `${Date.now()}-${lastId}`;
  const whole = { ...command, id, stamp: id };
  unsent.set(id, { command: whole });
  send(whole);
  drawMessages();
  $("messages").scrollTop = $("messages").scrollHeight;
}

function begin(event) {
  editing = event;
  $("say").text.value = event.text;
  $("say").text.focus();
  $("status").textContent = "Changing what you said. Esc leaves it as it is.";
}

function speak(text) {
  if (editing) {
    say({ do: "edit", room: editing.room, number: editing.number, text });
    editing = null;
    $("status").textContent = "";
    return;
  }
  const [, name, rest] = text.match(/^\/(\w+)\s*([\s\S]*)$/) ?? [];
  const [, who, more] = (rest ?? "").match(/^(\S+)\s*([\s\S]*)$/) ?? [];
  if (!name) say({ do: "say", room: current, text });
  else if (name === "msg" && more) say({ do: "tell", who, text: more });
  else if (["me", "topic"].includes(name)) say({ do: name, room: current, text: rest });
  else if (["mute", "unmute", "ban", "unban"].includes(name)) send({ do: name, room: current, who: rest });
  else if (name === "join" && rest) join(rest);
  else if (name === "leave") { send({ do: "leave", room: current }); rooms.delete(current); show("lobby"); }
  else $("status").textContent = "There are /me, /topic, /msg, /join, /leave, /mute, /unmute, /ban and /unban.";
}

$("hello").nick.value = nick;
$("hello").onsubmit = (event) => {
  event.preventDefault();
  nick = event.target.nick.value.trim();
  event.target.querySelector(".trouble").textContent = "";
  connect();
};
$("say").onsubmit = (event) => {
  event.preventDefault();
  const text = event.target.text.value.trim();
  event.target.text.value = "";
  if (text) speak(text);
};
$("say").text.onkeydown = (event) => {
  if (event.key === "Enter" && !event.shiftKey && !event.isComposing) {
    event.preventDefault();
    $("say").requestSubmit();
  } else if (event.key === "Escape" && editing) {
    editing = null;
    event.target.value = $("status").textContent = "";
  } else if (event.key === "ArrowUp" && !event.target.value) {
    const own = [...room(current).events.values()].filter((one) => one.who === nick && one.kind === "say" && one.text !== null).pop();
    if (own) { event.preventDefault(); begin(own); }
  }
};
$("say").text.oninput = ({ target }) => {
  if (!target.value.startsWith("/") && Date.now() - (speak.typed ?? 0) > 2000) {
    speak.typed = Date.now();
    send({ do: "typing", room: current });
  }
};
$("join").onsubmit = (event) => {
  event.preventDefault();
  join(event.target.room.value.trim());
};
$("search").onsubmit = (event) => {
  event.preventDefault();
  const text = event.target.text.value.trim();
  if (text) send({ do: "search", room: current, text }); else drawMessages();
};
$("search").text.oninput = ({ target }) => { if (!target.value) drawMessages(); };
$("menu").onclick = () => menu(!document.body.classList.contains("open"));
$("newest").onclick = () => { $("messages").scrollTop = $("messages").scrollHeight; $("newest").hidden = true; };
$("messages").onscroll = () => {
  const list = $("messages");
  const own = room(current);
  if (list.scrollHeight - list.scrollTop - list.clientHeight < 60) $("newest").hidden = true;
  if (list.scrollTop < 200 && own.first > 1 && !own.hasAll && !own.isLoading && !$("search").text.value) {
    own.isLoading = true;
    send({ do: "history", room: current, before: own.first });
  }
};
document.onvisibilitychange = mark;
document.onkeydown = (event) => {
  if (event.altKey && (event.key === "ArrowUp" || event.key === "ArrowDown")) {
    const names = [...rooms.keys()];
    const next = names.indexOf(current) + (event.key === "ArrowUp" ? -1 : 1);
    show(names[(next + names.length) % names.length]);
    event.preventDefault();
  }
};
if (nick) connect();
