-- Calls a library function with all combinations of some arguments, and returns one line for each call.
-- ARGV[1] names the function. Without it, the script returns all names.
--
-- An argument is the source of an expression, so that each call gets new tables. An error shows without its text.

local function list(text)
  local items = {}
  for item in string.gmatch(text, '[^;]+') do items[#items + 1] = string.match(item, '^%s*(.-)%s*$') end
  return items
end

local WRONG = "nil; true; {}; 'x'"
local SMALL = "0; 1; 2; 3; 5; -1; -2; -5; 0.5; 1.5; 2.5; -1.5; '2'; ' 3 '; '0x2'; " .. WRONG
local HUGE = "255; 256; 2^31 - 1; 2^31; -2^31; -2^31 - 1; 2^32 + 2; 2^53; 2^63; 1e300; 1/0; -1/0; 0/0; "
local INDEX = "0; 1; 2; 4; -1; -2; -9; 1.5; 2^31; 2^32 + 2; -2^31 - 1; 1/0; -1/0; 0/0; '2'; nil; 'x'"
local TEXT = [['abc'; ''; 'a\0b'; 'Hello, World 42'; '\200\255'; 12; 1/3; 1e15; 2^63; nil; {}]]
local POOLS = {
  any = [[false; 0; 1; 1/3; 1e15; 1e100; 1/0; ''; '1'; 'a\0b'; {1, 2}; {a = 1}; type; cjson.null; ]] .. WRONG,
  small = SMALL,
  number = HUGE .. "1/3; -0.5; 1e-310; 1e15; '1e2'; " .. SMALL,
  index = INDEX,
  bound = "0; 1; 2; 4; -1; 1.5; 2^32 + 2; '2'; nil; 'x'",
  text = TEXT,
  numeral = [['10'; ' 10 '; '1e2'; '0x1F'; '0x'; '0x1p4'; '-0x10'; '1.'; '.5'; '1e'; '1 2'; '+5'; '-5'; 'inf'; 'nan';
    'zz'; '1\0'; '1\0x'; '0b11'; '1_000'; '99999999999999999999'; '1e999'; '\n7\t'; ''; 10; 1.5; 1/3; 1e15; ]] .. WRONG,
  base = "nil; 2; 8; 10; 16; 36; 1; 37; 10.5; '16'; 2^32 + 2; 'x'",
  subject = [['hello world'; ''; 'a\0b g'; 'f(a(b)c) = 1/3'; 'ab'; 1/3]],
  pattern = [[''; 'o'; '.'; '^h'; 'd$'; '^'; '$'; '%a+'; '%d*'; '%s'; '%w-'; '(l)(l)'; '()'; '(o)()'; '%b()'; '%f[%w]';
    '%f[%z]'; '(l)%1'; '%z'; '%Z+'; '\0'; 'a\0b'; '.\0x'; '%g'; '%G'; '%%g'; '[%g]'; '[a-c]'; '[^%s]+'; '[%]'; '[]'; '[]a]';
    '[a'; '%'; '('; ')'; '%1'; '%b'; '%f'; 'o?'; '%.'; '%y'; 3; 1/3; nil]],
  start = "nil; 0; 3; -2; 50; -50; 2^32 + 2; 1/0; '50'",
  flag = "nil; true",
  replacement = [['x'; ''; '%0%0'; '%1'; '%2'; '%%'; '%a'; '%'; 'a%'; 1/3; {o = 1/3, l = false, h = {}}; string.upper;
    function() return 1/3 end; function() end; function() return true end; nil]],
  limit = "nil; 0; 1; -1; 1.5; 2^32 + 1",
  format = [['%d'; '%i'; '%u'; '%5d|'; '%-5d|'; '%05d'; '%+d'; '% d'; '%.3d'; '%x'; '%#X'; '%o'; '%c'; '%5c'; '%e'; '%f';
    '%.0f'; '%10.3f'; '%g'; '%#G'; '%.20g'; '%s'; '%5s|'; '%-5s|'; '%.2s'; '%q'; '%%'; '%'; '%y'; '%a'; '%*'; '%ld';
    '%100d'; '%.100f'; '%------d'; 'a\0%s'; '%s %s'; 1/3; nil]],
  formatted = HUGE .. [[0; 1; -1; 65; 1.5; -2.5; 1/3; 1e15; '12'; 'abc'; 'a\0b'; '"\n\r\\'; ('a\0'):rep(60); ]] .. WRONG,
  list = [[{}; {1, 2, 3}; {'b', 'a', 'c'}; {1/3, 1e15, 'x'}; {1, nil, 3}; {1, true}; {[0] = 1/3, 1, n = 5};
    setmetatable({1, 2}, {__len = function() return 5 end, __index = function() return 7 end}); nil; 'abc']],
  separator = [[nil; ', '; '\0'; 1/3; {}]],
  order = "nil; function(a, b) return a > b end; function() end; 1",
  visitor = "function(key, value) return value end; function() end; nil",
  selector = "'#'; '#x'; 2^32 + 2; " .. SMALL,
  json = [==['{"a":[1,null,3]}'; '[]'; '[1,]'; '1e2'; '-'; '0x10'; '01'; '1.'; '.5'; 'nan'; 'Infinity'; '"\\u00e9"';
    '"\\ud83d\\ude00"'; '"\\ud83d"'; '"\\u0000"'; '"\\x"'; '"a\nb"'; ' true '; 'tru'; '1 2'; ''; '{1:2}';
    '12345678901234567890'; '1\0x'; 1/3; nil; {}]==],
  data = [[1; -1; 1.5; 1/3; 2^31; 2^53; 2^63; -2^63; 2^64; 1e300; 1/0; 'a/\0\127\200"'; {1, 2}; {1, nil, 3}; {[20] = 1};
    {[1.5] = 1}; {[0] = 1}; {[true] = 1}; {a = {}}; {cjson.null}; type; false; ]] .. WRONG,
  packed = [['\1'; '\1\2\3'; '\192'; '\147\1\192\3'; '\153\1\2\3\4\192\192\192\8\192'; '\148\192\2\192\4'; '\129\1\2';
    '\129\192\1'; '\207\255\255\255\255\255\255\255\255'; '\211\128\0\0\0\0\0\0\0'; '\202\63\192\0\0'; '\163ab'; '\193';
    '\196\1a'; ''; 1; nil]],
  layout = [['b'; 'B'; '>h'; '<H'; 'i'; 'I3'; '>i8'; 'I8'; 'i0'; 'l'; 'L'; 'T'; 'f'; '>d'; 's'; 'c'; 'c2'; 'c0'; 'Bc0'; 'xb';
    '!4bi'; '!3b'; ' b'; 'y'; '='; 'i40'; ''; 1; nil]],
  bytes = [['\1\2\3\4\5\6\7\8\0'; '\255\255\255\255\255\255\255\63'; '\2ab'; ''; 12; nil]],
  digits = "nil; 0; 1; 4; 8; 9; -2; -9; 1.5; 'x'",
}

local FUNCTIONS = {
  ['math.abs math.acos math.asin math.atan math.ceil math.cos math.cosh math.deg math.exp math.floor math.frexp'] = 'number',
  ['math.log10 math.modf math.rad math.sin math.sinh math.sqrt math.tan math.tanh'] = 'number',
  ['math.atan2 math.fmod math.mod math.ldexp math.max math.min math.pow math.log'] = 'number number',
  ['bit.tobit bit.bnot bit.bswap'] = 'number',
  ['bit.band bit.bor bit.bxor bit.lshift bit.rshift bit.arshift bit.rol bit.ror'] = 'number small',
  ['bit.tohex'] = 'number digits',
  ['string.len string.lower string.upper string.reverse redis.sha1hex'] = 'text',
  ['string.byte string.sub'] = 'text index index',
  ['string.char'] = 'number small',
  ['string.rep'] = 'text bound',
  ['string.find'] = 'subject pattern start flag',
  ['string.match'] = 'subject pattern start',
  ['string.gmatch'] = 'subject pattern',
  ['string.gsub'] = 'subject pattern replacement',
  ['string.gsub#limit'] = 'subject text text limit',
  ['string.format'] = 'format formatted',
  ['table.concat'] = 'list separator bound bound',
  ['table.insert'] = 'list bound flag flag',
  ['table.remove'] = 'list bound',
  ['table.getn table.maxn ipairs'] = 'list',
  ['table.sort'] = 'list order',
  ['table.foreach table.foreachi'] = 'list visitor',
  ['unpack'] = 'list bound bound',
  ['next rawget'] = 'list bound',
  ['rawset'] = 'list bound flag',
  ['select'] = 'selector flag flag flag',
  ['tonumber'] = 'numeral base',
  ['tostring type getmetatable redis.error_reply redis.status_reply'] = 'any',
  ['assert rawequal'] = 'any any',
  ['cjson.decode'] = 'json',
  ['cjson.encode cmsgpack.pack'] = 'data',
  ['cmsgpack.unpack'] = 'packed',
  ['cmsgpack.unpack_one'] = 'packed bound',
  ['cmsgpack.unpack_limit'] = 'packed bound bound',
  ['struct.size'] = 'layout',
  ['struct.pack'] = 'layout formatted',
  ['struct.unpack'] = 'layout bytes bound',
}

local signatures, names = {}, {}
for group, signature in pairs(FUNCTIONS) do
  for name in string.gmatch(group, '%S+') do signatures[name], names[#names + 1] = signature, name end
end
if not ARGV[1] then return names end

local function show(value)
  if type(value) == 'number' then
    -- The sign of NaN depends on the processor.
    return value ~= value and 'nan' or string.format('%.17g', value)
  elseif type(value) == 'string' then
    local is_address = string.find(value, '^%a+: 0x')
    return is_address and 'address' or '"' .. string.gsub(value, '[^ -~]', function(it) return '\\' .. it:byte() end) .. '"'
  elseif type(value) ~= 'table' then
    return type(value) == 'boolean' and tostring(value) or type(value)
  end
  local entries = {}
  for key, item in next, value do entries[#entries + 1] = show(key) .. '=' .. show(item) end
  table.sort(entries)
  return '{' .. table.concat(entries, ',') .. '}'
end

local function show_all(succeeded, ...)
  if not succeeded then return 'error' end
  local texts = {}
  for position = 1, select('#', ...) do texts[position] = show((select(position, ...))) end
  return table.concat(texts, ' ')
end

local name = string.match(ARGV[1], '[^#]+')
local subject = loadstring('return ' .. name)()

-- Calls that have more to show than their results.
local function call(...)
  if name == 'string.gmatch' then
    local step, found = subject(...), {}
    for count = 1, 4 do found[count] = {step()} end
    return found
  elseif name == 'cmsgpack.unpack' then
    local first = subject(...)
    return type(first) == 'table' and #first, subject(...)
  elseif name == 'table.insert' or name == 'table.remove' or name == 'table.sort' then
    return {subject(...)}, (...)
  end
  return subject(...)
end

local pools, makers, lines = {}, {}, {}
for pool in string.gmatch(signatures[ARGV[1]], '%S+') do pools[#pools + 1] = list(POOLS[pool]) end

local function generate(sources)
  local values = {}
  for position, source in ipairs(sources) do
    makers[source] = makers[source] or assert(loadstring('return ' .. source))
    values[position] = makers[source]()
  end
  local outcome = show_all(pcall(call, unpack(values, 1, #sources)))
  lines[#lines + 1] = name .. '(' .. table.concat(sources, ', ') .. ') -> ' .. outcome
  for _, source in ipairs(pools[#sources + 1] or {}) do
    sources[#sources + 1] = source
    generate(sources)
    sources[#sources] = nil
  end
end
generate({})
return lines
