-- Slows down a swarm of crawlers, whose many addresses each load a few pages under a browser's name. Unknown addresses share an allowance
-- of pages. Once it is used up, a browser must ask for its page a second time, which a swarm does not bother to do.
--
-- It needs no cookie, so it neither splits the cache nor fails against a swarm that keeps cookies. Each edge host counts for itself.
local KNOWN_SECONDS = 3600
local RETURN_SECONDS = 30 -- how long a browser may take to ask again
local CRAWLER_SECONDS = 5 -- the period in which a named crawler's pages are counted

local WAITING_HEADERS = { ["Content-Type"] = "text/html; charset=utf-8", ["Cache-Control"] = "no-store", ["Retry-After"] = 1, Refresh = 1 }
-- For a URL with a fragment, Chromium takes Refresh as a jump within the page. The link is for browsers that ignore Refresh.
local WAITING_PAGE = [[
<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width">
<title>Please wait a second</title>
<p>Many visitors are arriving right now. Your page will <a href="">open</a> in a second.</p>
<script>location.hash && setTimeout(function () { location.reload() }, 1000)</script>
]]

return {
    schema = {
        unknown = { type = "integer", min = 0, required = true, doc = "how many pages a second all unknown addresses get without waiting" },
        perCrawler = { type = "integer", min = 1, default = 1, doc = "how many more pages a second each self-declared crawler gets" },
    },

    -- A header that has been read is part of the cache key, so the rare cases come last.
    access = function(r, config)
        if r.method ~= "GET" or r:get_shared(r.client) then
            return
        end
        -- Search engines stop crawling a site whose robots.txt gets 429, and a CA must reach its challenge.
        if r.path == "/robots.txt" or r.path:sub(1, 13) == "/.well-known/" then
            return
        end
        local first_type = (r:header("Accept") or "*/*"):match("^[^,;]*")
        if first_type == "text/css" then -- The client renders pages.
            r:set_shared(r.client, true, KNOWN_SECONDS)
            return
        end
        if first_type ~= "text/html" and first_type ~= "*/*" then
            return
        end
        if r:count("unknown", 1, 1) <= config.unknown then
            return
        end

        -- A script or a fetch() cannot show the waiting page. Over plain HTTP, only its Referer tells it from a page.
        local mode = r:header("Sec-Fetch-Mode")
        if mode and mode ~= "navigate" or not mode and first_type == "*/*" and r:header("Referer") then
            return
        end
        local agent = r:header("User-Agent") or ""
        if agent:find("compatible;", 1, true) or agent:find("+http", 1, true) then
            -- A crawler that declares itself uses many addresses, so its name is what counts.
            if r:count("crawler " .. agent, 1, CRAWLER_SECONDS) > config.perCrawler * CRAWLER_SECONDS then
                r:respond(429, nil, { ["Retry-After"] = CRAWLER_SECONDS })
            end
        elseif agent:sub(1, 8) == "Mozilla/" then
            local is_first_try = r:count("asked " .. r.client .. " " .. r.path .. "?" .. r.query, 1, RETURN_SECONDS) == 1
            if is_first_try then
                r:respond(429, WAITING_PAGE, WAITING_HEADERS)
            end
            r:set_shared(r.client, true, KNOWN_SECONDS)
        end
    end,
}
