# SPDX-License-Identifier: Apache-2.0
"""The Lua scripts that the Redis backend runs on the server.

``KEYS[1]`` is the prefix in braces. Every key that a script accesses has this
hash tag, so all are in the same Cluster slot.
"""

import dataclasses
import functools
import hashlib


@dataclasses.dataclass(frozen=True)
class Script:
    """The source of a Lua script, and the SHA-1 under which Redis caches
    it.

    :ivar is_packed: the script returns its result as one MessagePack string,
        because redis-py parses each element of a nested reply in Python
    """

    text: str
    is_packed: bool = False

    @functools.cached_property
    def sha(self) -> str:
        """The script's SHA-1 in hexadecimal, as EVALSHA expects it."""
        return hashlib.sha1(
            self.text.encode(), usedforsecurity=False
        ).hexdigest()


# The generation includes the server's run ID, which changes with each restart
# or failover, when the latest puts may be lost. It also includes a random ID
# stored with the data, which changes if the server is flushed.
_LIFE = """
local function life()
  return string.match(redis.call('INFO', 'server'), 'run_id:(%w+)')
         .. '.' .. (redis.call('HGET', KEYS[1] .. ':n', 'born') or '')
         .. '.' .. (redis.call('HGET', KEYS[1] .. ':n', 'life') or 0)
end
"""

# ARGV[1]: a random ID to store if the data has none. Corrupt counters start a
# new generation, because their numbers may already have been used.
_CHECK_COUNTERS = """
local counters = KEYS[1] .. ':n'
if redis.call('TYPE', counters).ok ~= 'hash' then
  redis.call('DEL', counters)
end
for _, name in ipairs({'put', 'token', 'life'}) do
  local count = redis.call('HGET', counters, name)
  if count and not string.match(count, '^%d+$') then
    redis.call('HDEL', counters, name, 'born')
  end
end
if redis.call('HEXISTS', KEYS[1] .. ':n', 'born') == 0 then
  redis.call('HSET', KEYS[1] .. ':n', 'born', ARGV[1])
end
"""

GENERATION = Script(_LIFE + _CHECK_COUNTERS + 'return life()')

RENEW_GENERATION = Script(
    "return redis.call('HINCRBY', KEYS[1] .. ':n', 'life', 1)"
)

# ARGV: the minimum value of the put counter.
SKIP = Script("""
local last = tonumber(redis.call('HGET', KEYS[1] .. ':n', 'put') or 0)
if tonumber(ARGV[1]) > last then
    redis.call('HSET', KEYS[1] .. ':n', 'put', ARGV[1])
end
return 0
""")

# A corrupt entry returns its remaining fields, so that it does not appear
# absent.
_ENTRY = """
local function entry(key)
  local result = redis.pcall('HMGET', KEYS[1] .. ':e:' .. key,
                            'v', 's', 't', 'c')
  if result.err then return {false, false, false, false} end
  return (result[1] or result[2] or result[3]) and result or {}
end
"""

GET = Script(
    _ENTRY
    + """
local result = {}
for i, key in ipairs(ARGV) do result[i] = entry(key) end
return cmsgpack.pack(result)
""",
    is_packed=True,
)

# ARGV: a random ID as for GENERATION, and a key.
STATE = Script(
    _LIFE
    + _ENTRY
    + _CHECK_COUNTERS
    + """
return {life(), entry(ARGV[2]),
        tonumber(redis.call('HGET', counters, 'put') or 0)}
"""
)

_TERMS = """
local function terms(packed, key)
  local ok, listed = pcall(cmsgpack.unpack, packed)
  if ok and type(listed) == 'table' then return listed end
  -- The list is corrupt, so scan every index.
  local result, tail = {}, '\\0' .. key
  for _, at in ipairs(redis.call('ZRANGE', KEYS[1] .. ':indexes', 0, -1)) do
    for _, member in ipairs(redis.call('ZRANGE', at, 0, -1)) do
      if string.sub(member, -#tail) == tail then
        result[#result + 1] = {at, member}
      end
    end
  end
  return result
end
"""

# ARGV: key, value, token, positions, numbered, generation.
# A position: index key, member up to the stamp, what follows the stamp.
PUT = Script(
    _LIFE
    + _TERMS
    + """
local entry = KEYS[1] .. ':e:' .. ARGV[1]
local present = redis.call('HMGET', entry, 't', 'x')
if (present[1] or '') ~= ARGV[3] then return -1 end
if ARGV[6] ~= '' and ARGV[6] ~= life() then return -1 end
local number = 0
if ARGV[5] == '1' then
  number = redis.call('HINCRBY', KEYS[1] .. ':n', 'put', 1)
end
-- The random ID keeps tokens distinct from those before a data loss.
local token = redis.call('HINCRBY', KEYS[1] .. ':n', 'token', 1)
              .. '.' .. (redis.call('HGET', KEYS[1] .. ':n', 'born') or '')
local obsolete = {}
if present[1] or present[2] then
  for _, at in ipairs(terms(present[2], ARGV[1])) do
    obsolete[at[1] .. '\\0' .. at[2]] = at
  end
end
local members = {}
for i, at in ipairs(cmsgpack.unpack(ARGV[4])) do
  local member = at[2]
  if at[3] ~= '' then
    member = member .. string.format('%016x', number) .. at[3]
  end
  members[i] = {at[1], member}
  local name = at[1] .. '\\0' .. member
  obsolete[name] = nil
  -- Add unchanged members too, which restores any that were lost.
  redis.call('ZADD', at[1], 0, member)
  redis.call('ZADD', KEYS[1] .. ':indexes', 0, at[1])
end
for _, at in pairs(obsolete) do
  if redis.call('ZREM', at[1], at[2]) == 1
      and redis.call('EXISTS', at[1]) == 0 then
    redis.call('ZREM', KEYS[1] .. ':indexes', at[1])
  end
end
redis.call('HSET', entry, 'v', ARGV[2], 's', number, 't', token,
           'x', cmsgpack.pack(members), 'c', string.sub(redis.sha1hex(
             ARGV[1] .. ' ' .. number .. ' ' .. ARGV[2]), 1, 16))
if number > 0 then
  redis.call('PUBLISH', KEYS[1] .. ':puts', number)
end
return number
"""
)

DELETE = Script(
    _TERMS
    + """
local entry = KEYS[1] .. ':e:' .. ARGV[1]
local present = redis.call('HMGET', entry, 't', 'x')
if ARGV[2] ~= '' and (present[1] or '') ~= ARGV[2] then return -1 end
if redis.call('EXISTS', entry) == 1 then
  for _, at in ipairs(terms(present[2], ARGV[1])) do
    redis.call('ZREM', at[1], at[2])
    if redis.call('EXISTS', at[1]) == 0 then
      redis.call('ZREM', KEYS[1] .. ':indexes', at[1])
    end
  end
  redis.call('DEL', entry)
end
return 0
"""
)

_RANGE = """
local function range(at)
  if ARGV[at + 3] == '1' then
    return redis.call('ZREVRANGEBYLEX', ARGV[at], ARGV[at + 2], ARGV[at + 1],
                      'LIMIT', 0, ARGV[at + 4])
  end
  return redis.call('ZRANGEBYLEX', ARGV[at], ARGV[at + 1], ARGV[at + 2],
                    'LIMIT', 0, ARGV[at + 4])
end
"""

_PATTERN = """
local function pattern(names)
  return string.gsub(KEYS[1], '([%[%]*?\\\\])', '\\\\%1') .. names
end
"""

_SCAN = (
    _PATTERN
    + """
local function scan(names, visit)
  local cursor = '0'
  repeat
    local page = redis.call('SCAN', cursor, 'MATCH', pattern(names),
                            'COUNT', 1000)
    cursor = page[1]
    for _, name in ipairs(page[2]) do visit(name) end
  until cursor == '0'
end
"""
)

# ARGV: the number of ranges, five arguments for each, then keys.
SCAN_AND_GET = Script(
    _ENTRY
    + _RANGE
    + """
local ranges = tonumber(ARGV[1])
local positions, entries = {}, {}
for i = 1, ranges do positions[i] = range(5 * i - 3) end
for i = 5 * ranges + 2, #ARGV do
  entries[#entries + 1] = entry(ARGV[i])
end
return cmsgpack.pack({positions, entries})
""",
    is_packed=True,
)

FETCH = Script(
    _ENTRY
    + _RANGE
    + """
local all = {}
for at = 1, #ARGV, 5 do
  local result = {}
  for _, member in ipairs(range(at)) do
    local row = entry(string.match(member, '%z([^%z]*)$') or '')
    if #row == 4 then
      result[#result + 1] = {member, row[1], row[2], row[3], row[4]}
    end
  end
  all[#all + 1] = result
end
return cmsgpack.pack(all)
""",
    is_packed=True,
)

# Rebuilds the list of indexes if it is missing.
INDEXES = Script(
    _SCAN
    + """
local names = KEYS[1] .. ':indexes'
if redis.call('EXISTS', names) == 0
    and redis.call('HEXISTS', KEYS[1] .. ':n', 'token') == 1 then
  scan(':i:*', function(index) redis.call('ZADD', names, 0, index) end)
end
return redis.call('ZRANGEBYLEX', names, '[' .. ARGV[1],
                  '(' .. ARGV[1] .. '\\255')
"""
)

# ARGV: a cursor. Returns the next cursor and a page of entries.
ENTRIES = Script(
    _ENTRY
    + _PATTERN
    + """
local result, cut = {}, #KEYS[1] + 4
local page = redis.call('SCAN', ARGV[1], 'MATCH', pattern(':e:*'),
                        'COUNT', 500)
for _, name in ipairs(page[2]) do
  local key = string.sub(name, cut)
  local row = entry(key)
  if #row == 4 then
    result[#result + 1] = {key, row[1], row[2], row[3], row[4]}
  end
end
return {page[1], result}
"""
)

# ARGV: a cursor. Repairs the list of indexes for one page of Redis keys,
# and returns the next cursor and the page's index names. Deletes index keys of
# the wrong type, which would block every write, and members with a non-zero
# score, which are out of order. The index check then reports both as missing.
REPAIR_INDEX_LIST = Script(
    _PATTERN
    + """
local names, result = KEYS[1] .. ':indexes', {}
local function tidy(index)
  if redis.call('TYPE', index).ok ~= 'zset' then
    redis.call('DEL', index)
  else
    redis.call('ZREMRANGEBYSCORE', index, '-inf', '(0')
    redis.call('ZREMRANGEBYSCORE', index, '(0', '+inf')
  end
end
if redis.call('EXISTS', names) == 1 then tidy(names) end
local page = redis.call('SCAN', ARGV[1], 'MATCH', pattern(':i:*'),
                        'COUNT', 1000)
for _, index in ipairs(page[2]) do
  tidy(index)
  if redis.call('EXISTS', index) == 1 then
    result[#result + 1] = index
    redis.call('ZADD', names, 0, index)
  end
end
return {page[1], result}
"""
)

# ARGV: index key, member.
DISCARD = Script("return redis.call('ZREM', ARGV[1], ARGV[2])")

# ARGV: index key, lower bound, limit.
MEMBERS = Script(
    "return redis.call('ZRANGEBYLEX', ARGV[1], ARGV[2], '+', "
    "'LIMIT', 0, ARGV[3])"
)

# ARGV: key, whether the entry exists, its token, members to add, members to
# remove.
REPAIR = Script("""
local entry = KEYS[1] .. ':e:' .. ARGV[1]
if redis.call('EXISTS', entry) ~= tonumber(ARGV[2])
    or (redis.call('HGET', entry, 't') or '') ~= ARGV[3] then return 0 end
for _, at in ipairs(cmsgpack.unpack(ARGV[5])) do
  redis.call('ZREM', at[1], at[2])
  if redis.call('EXISTS', at[1]) == 0 then
    redis.call('ZREM', KEYS[1] .. ':indexes', at[1])
  end
end
for _, at in ipairs(cmsgpack.unpack(ARGV[4])) do
  redis.call('ZADD', at[1], 0, at[2])
  redis.call('ZADD', KEYS[1] .. ':indexes', 0, at[1])
end
if ARGV[2] == '1' then redis.call('HSET', entry, 'x', ARGV[4]) end
return 1
""")

LAST = Script(
    "return tonumber(redis.call('HGET', KEYS[1] .. ':n', 'put') or 0) or 0"
)

RESET = Script(
    _SCAN
    + """
for _, index in ipairs(redis.call('ZRANGE', KEYS[1] .. ':indexes', 0, -1)) do
  redis.call('UNLINK', index)
end
redis.call('DEL', KEYS[1] .. ':indexes')
scan(':e:*', function(entry) redis.call('UNLINK', entry) end)
return 0
"""
)

DELETE_COUNTERS = Script(
    "return redis.call('DEL', KEYS[1] .. ':n', KEYS[1] .. ':indexes')"
)
