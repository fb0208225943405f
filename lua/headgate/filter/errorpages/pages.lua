--- Answers errors with the pages of a policy (errorpages.Pages), unless a snippet or the Service of
-- custom-http-errors has answered.
local handler = require "headgate.filter.errorpages.handler"

local find, floor, gsub, lower = string.find, math.floor, string.gsub, string.lower

local _M = {}

local NONE = {}
local TYPES = { html = "text/html; charset=utf-8", json = "application/json" }
-- nginx drops all headers of the response that it replaces, except WWW-Authenticate.
local KEPT = { ["Retry-After"] = "upstream_http_retry_after", Allow = "upstream_http_allow" }

local function by_name(decoded)
    local texts = {}
    for _, page in ipairs(decoded.pages) do
        texts[page.name] = page.text
    end
    return texts
end

--- The formats, that which the client names first in Accept ahead. Without either it is HTML.
local function formats(accept)
    accept = lower(accept or "")
    local json, html = find(accept, "json", 1, true), find(accept, "html", 1, true)
    if json and (not html or json < html) then
        return "json", "html"
    end
    return "html", "json"
end

local function page_in(texts, status, format)
    return texts[status .. "." .. format] or texts[floor(status / 100) .. "xx." .. format]
end

--- Add the statuses of other filters of the route to those of the pages.
local function with(conf, others)
    local all = conf.joined[others]
    if not all then
        all = handler.statuses(conf.statuses)
        for status in pairs(others) do
            all[status] = true
        end
        conf.joined[others] = all
    end
    return all
end

function _M.new(pdk)
    local ngx, get, shared = ngx, pdk.get, pdk.setting(by_name)
    local hooks = { header = handler.correct_status }

    function hooks.build(conf)
        conf.joined = setmetatable({}, { __mode = "k" })
    end

    function hooks.first(conf, r)
        r.intercepts = with(conf, r.intercepts or NONE)
        -- A push may replace them while the backend is silent.
        r.pages = shared:get(conf.pages, r.stamp)
        if r.explaining then
            r:note("policy " .. conf.policy .. ": errors are answered with its pages")
        end
    end

    function hooks.error(conf, r)
        local texts = r.pages or shared:get(conf.pages, r.stamp) or NONE
        local format, other = formats(get("http_accept"))
        local page = page_in(texts, r.status, format)
        if not page then
            format, page = other, page_in(texts, r.status, other)
        end
        if not page then
            return false
        end
        for name, variable in pairs(r.forwarded and KEPT or NONE) do
            ngx.header[name] = get(variable) or ngx.header[name]
        end
        r.response.add("Vary", "Accept")
        -- A client may choose the ID, so it must be harmless in HTML and in JSON.
        local id = (get("headgate_request_id") or ""):match("^[%w_.:-]*$") or ""
        page = gsub(page, "%${([%a_]+)}", { status = r.status, request_id = id })
        return r:respond(r.status, r.reason, page, TYPES[format])
    end

    return hooks
end

return _M
