-- Single requests by wrk, to flotilla and to etcd's JSON gateway alike: see docs/internals/benchmarks.md.
--
--   SYSTEM=flotilla|etcd  OPERATION=put|get  KEYS=10000  VALUE_BYTES=256
--
-- Keys are those that `flotilla bench load --fill --keys 10000` writes. Puts write them one after the other, gets draw
-- them. An answer that is no success counts as an error, which the last line tells.

local system = os.getenv("SYSTEM") or "flotilla"
local operation = os.getenv("OPERATION") or "put"
local keys = tonumber(os.getenv("KEYS") or 10000)
local value = string.rep("x", tonumber(os.getenv("VALUE_BYTES") or 256))

local digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

local function base64(text)
  local encoded = {}
  for at = 1, #text, 3 do
    local one, two, three = text:byte(at, at + 2)
    local bits = one * 65536 + (two or 0) * 256 + (three or 0)
    for place = 3, 0, -1 do
      local digit = math.floor(bits / 64 ^ place) % 64 + 1
      encoded[#encoded + 1] = digits:sub(digit, digit)
    end
    if not two then encoded[#encoded - 1] = "=" end
    if not three then encoded[#encoded] = "=" end
  end
  return table.concat(encoded)
end

-- Made in advance: wrk is to measure the server.
local requests = {}

function init()
  for index = 0, keys - 1 do
    local key = string.format("bench/%016d", index)
    if system == "flotilla" and operation == "put" then
      requests[index] = wrk.format("PUT", "/v1/kv/" .. key, nil, value)
    elseif system == "flotilla" then
      requests[index] = wrk.format("GET", "/v1/kv/" .. key)
    elseif operation == "put" then
      local body = string.format('{"key":"%s","value":"%s"}', base64(key), base64(value))
      requests[index] = wrk.format("POST", "/v3/kv/put", nil, body)
    else
      requests[index] = wrk.format("POST", "/v3/kv/range", nil, string.format('{"key":"%s"}', base64(key)))
    end
  end
end

local last = -1

function request()
  last = operation == "put" and (last + 1) % keys or math.random(0, keys - 1)
  return requests[last]
end

function done(summary, latency)
  local errors = summary.errors
  print(string.format("%s %s: %.0f a second, p50 %.2f ms, p99 %.2f ms, %d errors",
    system, operation, summary.requests / summary.duration * 1e6,
    latency:percentile(50) / 1e3, latency:percentile(99) / 1e3,
    errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
