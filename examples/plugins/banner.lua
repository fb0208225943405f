-- Puts a piece of HTML at the end of each page: a notice of planned maintenance, a mark for the
-- staging system, or a script for statistics. The page is passed on as it comes.
local END = "</body>"

return {
    schema = {
        html = { type = "string", required = true, doc = "what goes before </body>" },
    },

    header = function(r)
        local kind = (r:response_header("Content-Type") or ""):lower()
        if kind:sub(1, 9) ~= "text/html" or r:response_header("Content-Encoding") then
            r:skip_body()
        end
    end,

    body = function(r, config, piece, last)
        if r.ctx.done then
            return
        end
        local text = (r.ctx.held or "") .. piece
        local at = text:lower():find(END, 1, true)
        if at then
            r.ctx.done = true
            return text:sub(1, at - 1) .. config.html .. text:sub(at)
        elseif last then
            return text
        end
        -- The tag may begin in this piece and end in the next.
        r.ctx.held = text:sub(1 - #END)
        return text:sub(1, -#END)
    end,
}
