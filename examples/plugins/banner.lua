-- Inserts HTML before </body> in each page, such as a maintenance notice, a label for a staging
-- system, or an analytics script. The response is streamed, not buffered.
local END_TAG = "</body>"

return {
    schema = {
        html = { type = "string", required = true, doc = "what goes before </body>" },
    },

    -- Runs on the response headers. Only uncompressed HTML can be edited.
    header = function(r)
        local content_type = (r:response_header("Content-Type") or ""):lower()
        if content_type:sub(1, 9) ~= "text/html" or r:response_header("Content-Encoding") then
            r:skip_body() -- The body hook does not run for this response.
        end
    end,

    -- Runs for each chunk of the response body, and returns its replacement, or nil to keep it.
    -- r.ctx is a table that lives as long as the request.
    body = function(r, config, chunk, is_last)
        if r.ctx.done then
            return
        end
        local text = (r.ctx.held or "") .. chunk
        local tag_start = text:lower():find(END_TAG, 1, true)
        if tag_start then
            r.ctx.done = true
            return text:sub(1, tag_start - 1) .. config.html .. text:sub(tag_start)
        elseif is_last then
            return text
        end
        -- The tag may be split across two chunks, so hold back the bytes that could be its start.
        local send_length = math.max(0, #text - (#END_TAG - 1))
        r.ctx.held = text:sub(send_length + 1)
        return text:sub(1, send_length)
    end,
}
