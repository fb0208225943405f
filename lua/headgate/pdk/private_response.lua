--- Keeps a response that carries a login's cookie out of shared caches, which would hand the session to other users.
local _M = {}

-- A CDN obeys these headers instead of Cache-Control.
local CDN_HEADERS = { "CDN-Cache-Control", "Cloudflare-CDN-Cache-Control", "Edge-Control", "Surrogate-Control" }
-- "private" is among them because it may list single headers, and then allows storing the rest.
local FOR_SHARED_CACHES = { public = true, ["s-maxage"] = true, private = true }

--- Return a Cache-Control that forbids shared caches to store the response, and keeps the directives for the browser.
-- @tparam string|table|nil lines the header's value, or its values
function _M.cache_control(lines)
    local text = type(lines) == "table" and table.concat(lines, ",") or lines or ""
    local kept = { "private" }
    -- Only lists of header names are quoted, and their directives are stricter without them.
    for directive in text:gsub('%s*=%s*"%a[^"]*"', ""):gmatch("[^,%s][^,]*") do
        if not FOR_SHARED_CACHES[directive:match("^[^=%s]*"):lower()] then
            kept[#kept + 1] = directive
        end
    end
    return table.concat(kept, ", ")
end

--- This holds whatever the backend or the route's other filters say.
function _M.mark(r)
    r:after_filters(function()
        r.response.set("Cache-Control", _M.cache_control(r.response.get("Cache-Control")))
        for _, name in ipairs(CDN_HEADERS) do
            r.response.set(name, nil)
        end
    end)
end

return _M
