-- Runs before each script. Lua's hook cannot interrupt C code, and does not run in finalizers or in the handler of its own
-- error. So this removes or wraps every function that could run without bound there, overflow the native stack, or reach the
-- machine. It also makes the globals and the libraries read-only, and returns the function that compiles a script.

-- See pattern.rs: each fails unless the C function of that name will end within the script's limits.
local check_find, check_match, check_gmatch, check_gsub = ...
-- See sandbox.rs.
local abort_gsub, load_library, caught_value = select(5, ...)

local error, load, pcall, rawget, rawset, select, tonumber, type, unpack =
  error, load, pcall, rawget, rawset, select, tonumber, type, unpack
local globals, next, pairs, resume, setfenv, setmetatable = _G, next, pairs, coroutine.resume, setfenv, setmetatable
local byte, find, gmatch, gsub, match, rep, sub =
  string.byte, string.find, string.gmatch, string.gsub, string.match, string.rep, string.sub
local concat, insert, remove, sort, modf = table.concat, table.insert, table.remove, table.sort, math.modf

local INTEGER_MAX = 2 ^ 29 -- sums and differences still fit C's int
local GSUB_DEPTH_MAX = 16 -- each level takes 9 KiB of native stack
local NATIVE_SHIFT_MAX = 10000 -- more elements are moved by Lua code, which the hook sees
local SOURCE_PIECE_BYTES = 1024 -- the hook runs between pieces

local READ_ONLY = "Attempt to modify a readonly table"

dofile, getfenv, loadfile, newproxy, print, _G.setfenv = nil, nil, nil, nil, nil, nil

-- Lua 5.1 has no read-only tables, so scripts get empty proxies. This has the table behind each.
local targets = {}
local hidden_metatable

local function refuse_write() error(READ_ONLY, 2) end

local function read_only(target)
  local proxy = setmetatable({}, {__index = target, __newindex = refuse_write, __metatable = hidden_metatable})
  targets[proxy] = target
  return proxy
end
hidden_metatable = read_only({})

local function library(name)
  local loaded = load_library(name)
  if not loaded then return nil end
  rawset(globals, name, read_only(loaded))
  return globals[name]
end

local function next_behind_proxy(list, key) return next(targets[list] or list, key) end
_G.next = next_behind_proxy

function _G.pairs(list)
  if targets[list] then return next_behind_proxy, list, nil end
  return pairs(list)
end

function _G.rawget(list, key)
  local value = rawget(targets[list] or list, key)
  if value == nil and targets[list] == globals then return library(key) end
  return value
end

function _G.rawset(list, ...)
  if targets[list] then error(READ_ONLY, 0) end
  return rawset(list, ...)
end

function _G.setmetatable(list, ...)
  if targets[list] then error(READ_ONLY, 0) end
  return setmetatable(list, ...)
end

-- Converts argument number `position` of the function `name`.
local function integer(name, position, value, default)
  if value == nil and default then return default end
  local number = tonumber(value)
  if not number or number ~= number then
    error("bad argument #" .. position .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")")
  end
  if number > INTEGER_MAX then return INTEGER_MAX elseif number < -INTEGER_MAX then return -INTEGER_MAX end
  return (modf(number))
end

-- Lua's pcall and xpcall push their status beyond the C frame when many values come back, and a debug build aborts the process on
-- that. So they only ever get one value: a table of the results.
local function pack(...) return {n = select("#", ...), ...} end

local function call_and_pack(...) return pack((...)(select(2, ...))) end

function xpcall(body, handler)
  local ok, result = pcall(call_and_pack, body)
  if ok then return true, unpack(result, 1, result.n) end
  ok, result = pcall(call_and_pack, handler, caught_value(result))
  if ok then return false, result[1] end
  return false, "error in error handling"
end

function _G.pcall(...)
  local ok, result = pcall(call_and_pack, ...)
  if ok then return true, unpack(result, 1, result.n) end
  local why = caught_value(result)
  -- Redis returns the text of an error reply, not its table.
  if type(why) == "table" and type(rawget(why, "err")) == "string" then return false, why.err end
  return false, why
end

local function caught(ok, ...)
  if ok then return true, ... end
  return false, caught_value((...))
end

function coroutine.resume(...) return caught(resume(...)) end

function _G.unpack(list, first, last)
  if type(list) ~= "table" then return unpack(list) end
  return unpack(list, integer("unpack", 2, first, 1), integer("unpack", 3, last, #list))
end

function string.rep(text, count) return rep(text, text == "" and 0 or integer("rep", 2, count)) end

function string.find(text, pattern, start, plain)
  start = integer("find", 3, start, 1)
  check_find(text, pattern, start, plain)
  return find(text, pattern, start, plain)
end

function string.match(text, pattern, start)
  start = integer("match", 3, start, 1)
  check_match(text, pattern, start)
  return match(text, pattern, start)
end

function string.gmatch(text, pattern)
  check_gmatch(text, pattern)
  return gmatch(text, pattern)
end
string.gfind = string.gmatch

local gsub_depth = 0

local function leave_gsub(ok, ...)
  gsub_depth = gsub_depth - 1
  if ok then return ... end
  error((...), 0)
end

function string.gsub(text, pattern, replacement, count)
  count = integer("gsub", 4, count, INTEGER_MAX)
  check_gsub(text, pattern, type(replacement) == "string" and #replacement or 0, count)
  if gsub_depth >= GSUB_DEPTH_MAX then abort_gsub() end
  gsub_depth = gsub_depth + 1
  return leave_gsub(pcall(gsub, text, pattern, replacement, count))
end

local function less(left, right) return left < right end

function table.sort(list, order) return sort(list, order or less) end

function table.insert(list, ...)
  if targets[list] then error(READ_ONLY, 0) end
  if select("#", ...) ~= 2 or type(list) ~= "table" then return insert(list, ...) end
  local position, value = ...
  position = integer("insert", 2, position)
  if #list - position <= NATIVE_SHIFT_MAX then return insert(list, position, value) end
  for index = #list, position, -1 do rawset(list, index + 1, rawget(list, index)) end
  rawset(list, position, value)
end

function table.remove(list, position)
  if position == nil or type(list) ~= "table" then return remove(list) end
  position = integer("remove", 2, position)
  local last = #list
  if position < 1 or last - position <= NATIVE_SHIFT_MAX then return remove(list, position) end
  local value = rawget(list, position)
  for index = position, last - 1 do rawset(list, index, rawget(list, index + 1)) end
  rawset(list, last, nil)
  return value
end

-- Lua 5.1 does not verify bytecode, and parses some sources in quadratic time. The chunk name is never the script's choice: the
-- parser does not protect it from the garbage collector, and the argument of `load` does.
local chunk_name
local function compile(source)
  if byte(source) == 27 then return nil, "bytecode is not accepted" end
  local done = 0
  return load(function()
    done = done + SOURCE_PIECE_BYTES
    return sub(source, done - SOURCE_PIECE_BYTES + 1, done)
  end, chunk_name)
end
loadstring = compile

function _G.load(reader)
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return compile(concat(pieces))
end

for _, name in ipairs({"coroutine", "math", "redis", "string", "table"}) do
  globals[name] = globals[name] and read_only(globals[name])
end
globals.server = globals.redis
getmetatable("").__metatable = read_only({__index = string})

local environment = read_only(globals)
globals._G = environment
setfenv(0, environment)
local strict = {
  __index = function(list, name)
    local loaded = list == globals and library(name)
    if loaded then return loaded end
    if type(name) ~= "string" and type(name) ~= "number" then name = type(name) end
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
}
setmetatable(globals, strict)

-- A function or a script returns one value, for the same reason as `call_and_pack`.
local function bind_call(callback, keys, arguments)
  return function() return (callback(keys, arguments)) end
end

-- See library.rs. The top level of a function library sees only `api`, and its functions see the globals.
local function run_top_level(script, api)
  api = read_only(setmetatable(api, strict))
  local access = {__index = setmetatable({redis = api, server = api}, strict), __newindex = refuse_write}
  setfenv(script, setmetatable({}, access))()
  access.__index = globals
  return bind_call
end

return function(source, name)
  chunk_name = "@" .. name
  local script, why = compile(source)
  return script and function(api) return api and run_top_level(script, api) or script() end, why
end
