--- Handles PUT /v1/state, with which the daemon sends a configuration update (a "push"). A large push is split over several
-- requests, called parts. Each push has a revision number. The body of a part is a sequence of records, each of which stores or deletes
-- one entry of the shared dict, or commits the revision. See docs/internals/interfaces.md.
local apply = require "headgate.control.apply"
local push_lock = require "headgate.control.push_lock"
local schema = require "headgate.control.schema"
local whole_number = require "headgate.control.whole_number"

local match = string.match

local _M = {}

-- The HTTP status for each error code: a malformed request, a full shared dict, or another version of the data format.
local STATUS_BY_ERROR = { record = 400, memory = 507, schema = 409 }

--- Parse the headers of a push.
-- @tparam function header returns the value of a named header, or nil
-- @treturn[1] table
--   schema: the version of the data format
--   pusher: the ID of the sender
--   revision: the new revision
--   base: the revision that the push builds on, or "*" for any
--   part, parts: the number of this part, and the total
-- @treturn[2] nil
-- @treturn[2] string the error message
function _M.read_push(header)
    local part, parts = match(header("X-Headgate-Part") or "1/1", "^(%d+)/(%d+)$")
    local base = header("X-Headgate-Base")
    if base ~= "*" then
        base = whole_number(base)
    end
    local push = {
        schema = whole_number(header("X-Headgate-Schema")),
        pusher = match(header("X-Headgate-Pusher") or "", "^[%w_.-]+$"),
        revision = whole_number(header("X-Headgate-Revision")),
        base = base,
        part = whole_number(part), parts = whole_number(parts),
    }
    for _, name in ipairs({ "schema", "pusher", "revision", "base", "part", "parts" }) do
        if not push[name] then
            return nil, "X-Headgate-" .. name .. " is missing or not of its form"
        end
    end
    if push.part < 1 or push.part > push.parts then
        return nil, "X-Headgate-Part: write k/n with k from 1 to n"
    end
    return push
end

--- Create the handler.
-- @tparam table deps
--   ngx: the nginx API
--   dict: the shared dict with the configuration
--   meta: the shared dict with metadata, such as the current revision
--   now: returns monotonic seconds
--   state: this worker's view of the configuration
--   on_replace: an optional callback that runs before a stored object changes
-- @tparam table reply answer() sends a JSON response, refuse() sends an error, and body() reads the request body
-- @treturn function
function _M.new(deps, reply)
    local ngx, dict, meta = deps.ngx, deps.dict, deps.meta
    local send_json, send_error = reply.answer, reply.refuse
    local lock = push_lock.new(meta, deps.now)

    --- Check that the push is newer than the committed revision, and builds on it.
    local function check_revision(push)
        local revision = meta:get("revision") or 0
        if push.revision <= revision then
            return nil, "stale"
        end
        if push.base ~= "*" and push.base ~= revision then
            return nil, "base"
        end
        return true
    end

    -- Write the records of one part to the dicts, and send the response. One record of each push is the "commit", which makes
    -- the new revision current. Deletions follow the commit, so the commit need not be in the last part.
    local function apply_part(push, body)
        local applier = apply.new({
            dict = dict, meta = meta, revision = push.revision, crc32 = ngx.crc32_long,
            -- If the new revision is already current, an earlier part contained the commit.
            committed = push.part > 1 and meta:get("revision") == push.revision,
            on_replace = deps.on_replace,
        })
        local ok, kind, err = applier:all(body) -- applies all records; after a failure, `kind` is a key of STATUS_BY_ERROR
        if applier.committed then
            deps.state:refresh() -- tells all workers about the change
        end
        if ok and push.part == push.parts and not applier.committed then
            ok, kind, err = nil, "record", "the push has no commit"
        end
        if not ok then
            applier:undo()
            lock:release()
            return send_error(STATUS_BY_ERROR[kind], kind, { message = err })
        end
        if applier.committed then
            meta:safe_set("pusher", push.pusher)
        end
        if push.part == push.parts then
            lock:release()
            return send_json(200, { revision = push.revision })
        end
        -- More parts must follow, so the sender keeps the lock.
        return send_json(202, { revision = meta:get("revision") or 0 })
    end

    return function()
        local headers = ngx.req.get_headers()
        local push, err = _M.read_push(function(name) return headers[name] end)
        if not push then
            return send_error(400, "record", { message = err })
        end
        if push.schema ~= schema.NUMBER then
            return send_error(409, "schema", { message = "schema " .. schema.NUMBER .. " is ours" })
        end
        local body = reply.body()
        if not body then
            return send_error(413, "record", {
                message = "the part is larger than the buffer; send smaller parts",
            })
        end
        -- Only one push may be in progress. The sender keeps the lock from its first part to its last part.
        local ok, reason, lock_holder = lock:take(push)
        if not ok then
            return send_error(reason == "memory" and 507 or 409, reason, { pusher = lock_holder })
        end
        if push.part == 1 then
            ok, reason = check_revision(push)
            if not ok then
                lock:release()
                return send_error(409, reason, { pusher = meta:get("pusher") })
            end
        end
        return apply_part(push, body)
    end

end

return _M
