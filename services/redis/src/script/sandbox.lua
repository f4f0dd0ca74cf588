-- Runs before each script. Lua's hook cannot interrupt C code, and does not run in finalizers or in the handler of its own
-- error. So this removes or wraps every function that could run without bound there, overflow the native stack, or reach the
-- machine. It returns the function that compiles a script.

-- See pattern.rs: each fails unless the C function of that name will end within the script's limits.
local check_find, check_match, check_gmatch, check_gsub = ...

local error, load, pcall, rawget, rawset, select, tonumber, type, unpack =
  error, load, pcall, rawget, rawset, select, tonumber, type, unpack
local byte, find, gmatch, gsub, match, rep, sub =
  string.byte, string.find, string.gmatch, string.gsub, string.match, string.rep, string.sub
local concat, insert, remove, sort, modf = table.concat, table.insert, table.remove, table.sort, math.modf

local INTEGER_MAX = 2 ^ 29 -- sums and differences still fit C's int
local GSUB_DEPTH_MAX = 16 -- each level takes 9 KiB of native stack
local NATIVE_SHIFT_MAX = 10000 -- more elements are moved by Lua code, which the hook sees
local SOURCE_PIECE_BYTES = 1024 -- the hook runs between pieces

dofile, loadfile, newproxy = nil, nil, nil
print = function() end
getmetatable("").__metatable = false

local function integer(value, default)
  if value == nil and default then return default end
  local number = tonumber(value)
  if not number or number ~= number then error("bad argument (number expected, got " .. type(value) .. ")", 3) end
  if number > INTEGER_MAX then return INTEGER_MAX elseif number < -INTEGER_MAX then return -INTEGER_MAX end
  return (modf(number))
end

local function handle(handler, ok, ...)
  if ok then return true, ... end
  local _, result = pcall(handler, (...))
  return false, result
end

function xpcall(body, handler) return handle(handler, pcall(body)) end

function _G.unpack(list, first, last) return unpack(list, integer(first, 1), integer(last or #list)) end

function string.rep(text, count) return rep(text, text == "" and 0 or integer(count)) end

function string.find(text, pattern, start, plain)
  start = integer(start, 1)
  check_find(text, pattern, start, plain)
  return find(text, pattern, start, plain)
end

function string.match(text, pattern, start)
  start = integer(start, 1)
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
  count = integer(count, INTEGER_MAX)
  check_gsub(text, pattern, type(replacement) == "string" and #replacement or 0, count)
  if gsub_depth >= GSUB_DEPTH_MAX then error("string.gsub is nested too deeply", 2) end
  gsub_depth = gsub_depth + 1
  return leave_gsub(pcall(gsub, text, pattern, replacement, count))
end

local function less(left, right) return left < right end

function table.sort(list, order) return sort(list, order or less) end

function table.insert(list, ...)
  if select("#", ...) ~= 2 then return insert(list, ...) end
  local position, value = ...
  position = integer(position)
  if #list - position <= NATIVE_SHIFT_MAX then return insert(list, position, value) end
  for index = #list, position, -1 do rawset(list, index + 1, rawget(list, index)) end
  rawset(list, position, value)
end

function table.remove(list, position)
  if position == nil then return remove(list) end
  position = integer(position)
  local last = #list
  if position < 1 or last - position <= NATIVE_SHIFT_MAX then return remove(list, position) end
  local value = rawget(list, position)
  for index = position, last - 1 do rawset(list, index, rawget(list, index + 1)) end
  rawset(list, last, nil)
  return value
end

-- Lua 5.1 does not verify bytecode, and parses some sources in quadratic time. The chunk name is always this constant: the
-- parser does not protect it from the garbage collector, and the argument of `load` does.
local function compile(source)
  if byte(source) == 27 then return nil, "bytecode is not accepted" end
  local done = 0
  return load(function()
    done = done + SOURCE_PIECE_BYTES
    return sub(source, done - SOURCE_PIECE_BYTES + 1, done)
  end, "@user_script")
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

-- A script that is one expression returns its value.
return function(source)
  local script, why = compile("return " .. source)
  if not script then script, why = compile(source) end
  return script or error(why, 0)
end
