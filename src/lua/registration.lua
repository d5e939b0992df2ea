-- `redis.register_function`: checks its arguments, and adds the function to a table. This file is Luau.
--
-- The table has each function by its name in lowercase, and in the order of registration.

local FLAGS = {"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"}
local TYPES = {function_name = "string", description = "string", callback = "function"}

local function refuse(message)
  error({err = "ERR " .. message})
end

local function flags_of(given)
  if type(given) ~= "table" then
    refuse("flags argument to server.register_function must be a table representing function flags")
  end
  local is_given, flags = {}, {}
  for _, flag in ipairs(given) do
    if type(flag) ~= "string" or not table.find(FLAGS, string.lower(flag)) then refuse("unknown flag given") end
    is_given[string.lower(flag)] = true
  end
  for _, flag in FLAGS do
    if is_given[flag] then table.insert(flags, flag) end
  end
  return flags
end

local function of_named(arguments)
  if type(arguments) ~= "table" then
    refuse("calling server.register_function with a single argument is only applicable to Lua table "
      .. "(representing named arguments).")
  end
  local entry = {}
  for key, value in next, arguments do
    if type(key) ~= "string" then refuse("named argument key given to server.register_function is not a string") end
    local name = string.lower(key)
    if name == "flags" then
      value = flags_of(value)
    elseif not TYPES[name] then
      refuse("unknown argument given to server.register_function")
    elseif type(value) ~= TYPES[name] then
      refuse(name .. " argument given to server.register_function must be a " .. TYPES[name])
    end
    entry[name] = value
  end
  if not entry.function_name then refuse("server.register_function must get a function name argument") end
  if not entry.callback then refuse("server.register_function must get a callback argument") end
  return entry
end

local function of_positional(name, callback)
  if type(name) ~= "string" then refuse("first argument to server.register_function must be a string") end
  if type(callback) ~= "function" then refuse("second argument to server.register_function must be a function") end
  return {function_name = name, callback = callback}
end

return function(functions, ...)
  if not functions then refuse("server.register_function can only be called on FUNCTION LOAD command") end
  local count = select("#", ...)
  if count ~= 1 and count ~= 2 then refuse("wrong number of arguments to server.register_function") end
  local entry = if count == 1 then of_named(...) else of_positional(...)
  local name = string.lower(entry.function_name)
  if not string.find(name, "^[%w_]+$") then
    refuse("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  end
  if functions[name] then refuse("Function already exists in the library") end
  functions[name] = entry
  table.insert(functions, entry)
end
