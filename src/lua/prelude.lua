-- Builds the globals that scripts see: those of Lua 5.1 in Redis, and nothing else of Luau.
--
-- Every table that a script can reach from them is read-only, so no script leaves anything for the next one.
-- This file is Luau. It runs with Luau's own globals, which scripts cannot reach.

local natives = ...
local own, null, note_line = natives.own, natives.null, natives.note_line
local globals = {}

-- Lua 5.1 gives a C function this many stack slots, for its arguments and results together.
local STACK_SLOTS = 8000
local PROTECTED_CALLS_MAX = 200
-- Operations on strings up to this length take only microseconds.
local SHORT_STRING = 4096

local function pick(library, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do
    picked[name] = assert(library[name], name)
  end
  return picked
end

-- Raises the error of a Rust function at the script's line: level 3 is the caller of this function's caller.
local results
results = function(succeeded, ...)
  if succeeded then return ... end
  error((...), 3)
end

local function raising(native)
  return function(...) return results(native(...)) end
end

local function library(functions)
  local raised = {}
  for name, native in functions do raised[name] = raising(native) end
  return raised
end

-- Numbers as text ------------------------------------------------------------------------------------------------

-- Lua 5.1 writes 14 digits, and Luau all that the number needs. They agree on integers below 10^14.
local function needs_rounding(value)
  return type(value) == "number" and not (value % 1 == 0 and value < 1e14 and value > -1e14)
end

local function rounded(number)
  return string.format("%.14g", number)
end

-- An argument that a function takes as a string.
local function text(value)
  return if needs_rounding(value) then rounded(value) else value
end

function globals.tostring(value)
  if needs_rounding(value) then return rounded(value) end
  if rawequal(value, null) then return "userdata: (nil)" end
  return tostring(value)
end

-- Functions that translate.rs inserts into scripts -----------------------------------------------------------------

local checkpoint = own.checkpoint

function globals.__operand(value)
  if type(value) == "string" then
    if #value > SHORT_STRING then checkpoint() end
  elseif needs_rounding(value) then
    return rounded(value)
  end
  return value
end

function globals.__checkpoint(value)
  checkpoint()
  return value
end

function globals.__varargs(...)
  return table.pack(...)
end

-- Errors -----------------------------------------------------------------------------------------------------------

-- Whatever catches an error passes it through here, which stops the script if the memory is full.
local function caught(problem)
  if type(problem) == "string" then return (results(own.reword(problem))) end
  return problem
end

local function resumed(succeeded, ...)
  if succeeded then return true, ... end
  return false, caught((...))
end

-- Protected calls in progress. A stop throws a C++ exception through each, so they are limited as in Lua 5.1.
local protected_calls = 0

local function enter_protected_call()
  if protected_calls >= PROTECTED_CALLS_MAX then error("C stack overflow", 0) end
  protected_calls += 1
end

-- As in Redis, pcall turns an error reply into its text.
local function called(succeeded, ...)
  protected_calls -= 1
  if succeeded then return true, ... end
  local problem = caught((...))
  if type(problem) == "table" and type(rawget(problem, "err")) == "string" then return false, problem.err end
  return false, problem
end

function globals.pcall(...)
  enter_protected_call()
  return called(pcall(...))
end

-- The handler runs after the stack has unwound. Without the debug library, a script cannot tell.
local function handled(handler, succeeded, ...)
  if succeeded then
    protected_calls -= 1
    return true, ...
  end
  local was_handled, result = resumed(pcall(handler, caught((...))))
  protected_calls -= 1
  return false, if was_handled then result else "error in error handling"
end

function globals.xpcall(body, handler)
  enter_protected_call()
  return handled(handler, pcall(body))
end

globals.coroutine = pick(coroutine, "create running status yield")

function globals.coroutine.resume(...)
  return resumed(coroutine.resume(...))
end

local function unwrapped(succeeded, ...)
  if succeeded then return ... end
  error(caught((...)), 3)
end

function globals.coroutine.wrap(body)
  local thread = coroutine.create(body)
  return function(...) return unwrapped(coroutine.resume(thread, ...)) end
end

-- Base library -----------------------------------------------------------------------------------------------------

for name, value in pick(_G, [[assert error gcinfo getmetatable ipairs next pairs rawequal rawget rawset select
    setmetatable type]]) do
  globals[name] = value
end
globals._G = globals
globals._VERSION = "Lua 5.1"

function globals.tonumber(...)
  local value, base = ...
  if base == nil or math.floor(tonumber(base) or 0) == 10 then return tonumber(...) end
  return tonumber(text(value), base)
end

function globals.unpack(...)
  local list, first, last = ...
  if type(list) == "table" then
    local count = (tonumber(last) or rawlen(list)) - (tonumber(first) or 1) + 1
    if count + select("#", ...) > STACK_SLOTS then error("too many results to unpack", 2) end
  end
  return unpack(...)
end

function globals.loadstring(source, name)
  return results(own.compile(source, name or source, globals))
end

function globals.load(reader, name)
  if type(reader) ~= "function" then
    error("bad argument #1 to 'load' (function expected, got " .. type(reader) .. ")", 2)
  end
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    table.insert(pieces, piece)
  end
  return results(own.compile(table.concat(pieces), name or "=(load)", globals))
end

-- Settings of the collector would outlast the script, so those options do nothing.
function globals.collectgarbage(option)
  if option == "count" then return collectgarbage("count") end
  if option == nil or option == "collect" or option == "step" then
    own.collect()
    return option == "step" or 0
  end
  if option == "stop" or option == "restart" or option == "setpause" or option == "setstepmul" then return 0 end
  error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
end

globals.os = setmetatable({clock = os.clock}, table.freeze({
  __index = function(_, name) own.note_missing_field(name) end,
}))

globals.math = pick(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min
    modf pi pow rad sin sinh sqrt tan tanh]])
globals.math.mod = math.fmod
globals.math.random = raising(own.random)
globals.math.randomseed = raising(own.randomseed)

-- Strings ----------------------------------------------------------------------------------------------------------

local strings = pick(string, "char")
globals.string = strings

-- A position in a string has 64 bits in Lua 5.1, and 32 in Luau. A number beyond 64 bits becomes the smallest one.
local function position(value)
  local number = tonumber(value)
  if not number or (number < 2^30 and number > -2^30) then return number or value end
  return if number > 0 and number < 2^63 then 2^30 else -2^30
end

for name, native in pick(string, "len lower rep reverse upper") do
  strings[name] = function(...)
    if needs_rounding((...)) then return native(rounded((...)), select(2, ...)) end
    return native(...)
  end
end

function strings.byte(subject, first, last)
  return string.byte(text(subject), position(first), position(last))
end

function strings.sub(subject, first, last)
  return string.sub(text(subject), position(first), position(last))
end

local function is_large_search(subject, pattern)
  return type(subject) == "string" and type(pattern) == "string" and #subject * #pattern > 8 * SHORT_STRING
end

-- Lua 5.1 moves a start after the end back to the end.
local function search_start(subject, start)
  start = position(start)
  if type(start) ~= "number" or (type(subject) ~= "string" and type(subject) ~= "number") then return start end
  return math.min(start, string.len(subject) + 1)
end

function strings.find(subject, pattern, start, is_plain)
  subject, pattern = text(subject), text(pattern)
  start = search_start(subject, start)
  if is_large_search(subject, pattern) then
    if is_plain or not string.find(pattern, "[%^$*+?.(%[%%%-]") then
      return results(own.find_plain(subject, pattern, start))
    end
    own.afford_pattern(subject, pattern)
  end
  return string.find(subject, pattern, start, is_plain)
end

function strings.match(subject, pattern, start)
  subject, pattern = text(subject), text(pattern)
  if is_large_search(subject, pattern) then own.afford_pattern(subject, pattern) end
  return string.match(subject, pattern, search_start(subject, start))
end

function strings.gmatch(subject, pattern)
  subject, pattern = text(subject), text(pattern)
  if is_large_search(subject, pattern) then own.afford_pattern(subject, pattern) end
  return string.gmatch(subject, pattern)
end
strings.gfind = strings.gmatch

-- Lua 5.1 lets % escape any character, and Luau only itself. At the end it escapes the zero byte after the string.
local function without_needless_escape(character)
  if character == "" then return "\0" end
  return not string.find(character, "[%d%%]") and character
end

function strings.gsub(subject, pattern, given, limit)
  subject, pattern = text(subject), text(pattern)
  if is_large_search(subject, pattern) then own.afford_pattern(subject, pattern) end
  local replacement = text(given)
  if type(given) == "function" then
    replacement = function(...) return text((given(...))) end
  elseif type(given) == "table" then
    replacement = function(key) return text(given[key]) end
  elseif type(given) == "string" and string.find(given, "%", 1, true) then
    replacement = string.gsub(given, "%%(.?)", without_needless_escape)
  end
  return string.gsub(subject, pattern, replacement, limit)
end

local function format_rounded(template, values)
  local index = 0
  for conversion in string.gmatch(template, "%%[-+ #%d.]*(.)") do
    if conversion ~= "%" then
      index += 1
      if conversion == "s" or conversion == "q" then values[index] = text(values[index]) end
    end
  end
  return string.format(template, unpack(values, 1, values.n))
end

function strings.format(template, ...)
  for index = 1, select("#", ...) do
    if needs_rounding((select(index, ...))) and type(template) == "string" then
      return format_rounded(template, table.pack(...))
    end
  end
  return string.format(text(template), ...)
end

local string_metatable = getmetatable("")
string_metatable.__index = strings
table.freeze(string_metatable)

-- Tables -----------------------------------------------------------------------------------------------------------

globals.table = pick(table, "foreach foreachi getn maxn remove")

-- Lua 5.1 moves all items up for a position before the first, and Luau none.
function globals.table.insert(list, ...)
  local at = select("#", ...) == 2 and type(list) == "table" and tonumber((...))
  if at and at < 1 and at > -2^31 then
    for index = rawlen(list), math.modf(at), -1 do rawset(list, index + 1, rawget(list, index)) end
  end
  table.insert(list, ...)
end

function globals.table.concat(list, separator, first, last)
  if type(list) == "table" then
    local from, to, copy = math.modf(tonumber(first) or 1), tonumber(last) or rawlen(list), nil
    for index = from, to do
      local item = rawget(list, index)
      if item == nil then break end
      if needs_rounding(item) then
        if not copy then
          copy, last = {}, if last == nil then to else last
          for key, value in next, list do copy[key] = value end
        end
        copy[index] = rounded(item)
      end
    end
    list = copy or list
  end
  return table.concat(list, text(separator), first, last)
end

local function is_less(left, right)
  return left < right
end

-- Luau interrupts a sort only inside a comparison that is written in Lua.
function globals.table.sort(list, compare)
  if type(compare) == "function" then
    table.sort(list, function(left, right) return compare(left, right) end)
  else
    table.sort(list, if compare == nil then is_less else compare)
  end
end

-- Redis' libraries -------------------------------------------------------------------------------------------------

globals.bit = library(natives.bit)
globals.cmsgpack = library(natives.cmsgpack)
globals.struct = library(natives.struct)

-- Each instance of cjson has its own settings, which Rust keeps by the instance's number.
local json_instances = 0

local function new_json(instance)
  local json = {null = null, _NAME = "cjson", _VERSION = "2.1.0"}
  for name, native in natives.cjson do
    json[name] = function(...) return results(native(instance, ...)) end
  end
  function json.new()
    json_instances += 1
    return new_json(json_instances)
  end
  return json
end
globals.cjson = new_json(0)

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
}
globals.redis = redis
globals.server = redis

-- Runs a command, or only checks it.
local command
-- The functions that a library has registered, while its top level runs.
local registered

local function nonexistent(name)
  return "Script attempted to access nonexistent global variable '" .. tostring(name) .. "'"
end

-- The top level of a library runs again for each call, so it must have no effect.
local function command_while_loading(only_check)
  error(nonexistent(if only_check then "acl_check_cmd" else "call"), 3)
end

local function register_function(...)
  natives.register(registered, ...)
end

setmetatable(redis, table.freeze({
  __index = function(_, name)
    if registered then
      return if name == "register_function" then register_function else error(nonexistent(name), 2)
    end
    own.note_missing_field(name)
  end,
}))

function redis.call(...)
  local reply, is_error = command(false, ...)
  if is_error then error(reply) end
  return reply
end

function redis.pcall(...)
  return (command(false, ...))
end

function redis.acl_check_cmd(...)
  local reply, is_error = command(true, ...)
  if is_error then error(reply) end
  return reply
end

local function refuse(message)
  error({err = "ERR " .. message})
end

local function is_one_string(...)
  return select("#", ...) == 1 and type((...)) == "string"
end

function redis.error_reply(...)
  return {err = if is_one_string(...) then results(own.error_text(...)) else "ERR wrong number or type of arguments"}
end

function redis.status_reply(...)
  return if is_one_string(...) then {ok = (...)} else redis.error_reply()
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then refuse("wrong number of arguments") end
  return results(own.sha1hex(...))
end

function redis.setresp(...)
  if registered then error(nonexistent("setresp"), 2) end
  if select("#", ...) ~= 1 then refuse("server.setresp() requires one argument.") end
  local version = tonumber((...))
  if version ~= 2 and version ~= 3 then refuse("RESP version must be 2 or 3.") end
  own.set_resp3(version == 3)
end

-- A script may run several times for one request, so its log lines are dropped.
function redis.log(...)
  if select("#", ...) < 2 then refuse("server.log() requires two arguments or more.") end
  local level = tonumber((...))
  if not level then refuse("First argument must be a number (log level).") end
  if level < redis.LOG_DEBUG or level > redis.LOG_WARNING then refuse("Invalid log level.") end
end

-- All writes are replicated, whatever a script asks for.
function redis.set_repl(...)
  if registered then error(nonexistent("set_repl"), 2) end
  if select("#", ...) ~= 1 then refuse("server.set_repl() requires one argument.") end
  local flags = tonumber((...)) or 0
  if flags < redis.REPL_NONE or flags > redis.REPL_ALL then
    refuse("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.replicate_commands() return true end

-- Redis answers the same outside its debugger.
function redis.breakpoint() return false end
function redis.debug() end

-- Sealing ----------------------------------------------------------------------------------------------------------

setmetatable(globals, table.freeze({
  __index = function(_, name) error(nonexistent(name), 2) end,
}))
for _, value in globals do
  if type(value) == "table" and not table.isfrozen(value) then table.freeze(value) end
end

-- Runs -------------------------------------------------------------------------------------------------------------

local function run(body, ...)
  command, json_instances, protected_calls = natives.run_command, 0, 0
  local succeeded, result = xpcall(body, note_line, ...)
  return succeeded, result
end

local function list_functions(library)
  local functions = {}
  registered = functions
  local succeeded, problem = run(function()
    command = command_while_loading
    library()
  end)
  registered = nil
  return succeeded, if succeeded then functions else problem
end

local function run_function(library, name, keys, arguments)
  local succeeded, result = list_functions(library)
  if not succeeded then return false, result end
  local entry = result[string.lower(name)]
  if not entry then return false, {err = "ERR Function not found"} end
  return run(entry.callback, keys, arguments)
end

return globals, run, run_function, list_functions
