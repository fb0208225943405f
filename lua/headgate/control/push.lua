--- Handles PUT /v1/state, with which the daemon sends a configuration update (a "push"). Each push has a revision number, and names
-- the revision that it builds on (its "base"). A large push is split over several requests, called parts. The body of a part is a sequence
-- of records. A record stores or deletes one entry of the shared dict, or commits the revision. See docs/design/data-plane.md.
--
-- The last part gets status 200, and the others get status 202.
local apply = require "headgate.control.apply"
local push_lock = require "headgate.control.push_lock"
local schema = require "headgate.control.schema"
local whole_number = require "headgate.control.whole_number"

local match = string.match

local _M = {}

-- The error codes that the daemon receives in a response.
local MALFORMED_REQUEST = "record"
local OUT_OF_MEMORY = "memory"
local WRONG_SCHEMA = "schema"
local STALE_REVISION = "stale"
local WRONG_BASE = "base"

local STATUS_BY_APPLY_ERROR = { [MALFORMED_REQUEST] = 400, [OUT_OF_MEMORY] = 507, [WRONG_SCHEMA] = 409 }

--- @treturn[1] table
--   schema: the version of the data format
--   pusher: the ID of the sender
--   revision: the new revision
--   base: the revision that the push builds on, or "*" for any
--   part, parts: the number of this part, and the total
function _M.parse_headers(header)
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
            return nil, "X-Headgate-" .. name .. " is missing or malformed"
        end
    end
    if push.part < 1 or push.part > push.parts then
        return nil, "X-Headgate-Part: write k/n with k from 1 to n"
    end
    return push
end

function _M.new(deps, http)
    local ngx, dict, meta = deps.ngx, deps.dict, deps.meta
    local send_json, send_error = http.send_json, http.send_error
    local lock = push_lock.new(meta, deps.now)

    local function check_revision(push)
        local committed_revision = meta:get("revision") or 0
        if push.revision <= committed_revision then
            return nil, STALE_REVISION
        end
        if push.base ~= "*" and push.base ~= committed_revision then
            return nil, WRONG_BASE
        end
        return true
    end

    local function apply_part(push, body)
        local is_last_part = push.part == push.parts
        local committed_by_earlier_part = push.part > 1 and meta:get("revision") == push.revision
        local applier = apply.new({
            dict = dict, meta = meta, revision = push.revision, crc32 = ngx.crc32_long,
            committed = committed_by_earlier_part,
            on_replace = deps.on_replace,
        })
        local ok, error_code, message = applier:apply_records(body)
        -- refresh() announces the change to all workers. Call it even if `ok` is nil: a commit stays in effect when a later record fails.
        if applier.committed then
            deps.state:refresh()
        end
        if ok and is_last_part and not applier.committed then
            ok, error_code, message = nil, MALFORMED_REQUEST, "the push has no commit"
        end
        if not ok then
            applier:undo()
            lock:release()
            return send_error(STATUS_BY_APPLY_ERROR[error_code], error_code, { message = message })
        end
        if applier.committed then
            meta:safe_set("pusher", push.pusher)
        end
        if is_last_part then
            lock:release()
            return send_json(200, { revision = push.revision })
        end
        -- More parts must follow, so the sender keeps the lock.
        return send_json(202, { revision = meta:get("revision") or 0 })
    end

    return function()
        local headers = ngx.req.get_headers()
        local push, err = _M.parse_headers(function(name) return headers[name] end)
        if not push then
            return send_error(400, MALFORMED_REQUEST, { message = err })
        end
        if push.schema ~= schema.NUMBER then
            return send_error(409, WRONG_SCHEMA, { message = "the proxy expects schema " .. schema.NUMBER })
        end
        local body = http.read_body()
        if not body then
            return send_error(413, MALFORMED_REQUEST, {
                message = "the part is larger than the buffer; send smaller parts",
            })
        end
        local locked, lock_error, lock_holder = lock:take(push)
        if not locked then
            local status = lock_error == OUT_OF_MEMORY and 507 or 409
            return send_error(status, lock_error, { pusher = lock_holder })
        end
        -- Check the revision only for the first part. The sender holds the lock afterwards, and an earlier part may already have committed.
        if push.part == 1 then
            local ok, revision_error = check_revision(push)
            if not ok then
                lock:release()
                return send_error(409, revision_error, { pusher = meta:get("pusher") })
            end
        end
        return apply_part(push, body)
    end
end

return _M
