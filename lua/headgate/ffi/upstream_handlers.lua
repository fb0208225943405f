--- Finds nginx's handlers for a backend's response in ngx_http_upstream_t, where their offset differs between versions. hooks.lua
-- overwrites two of them, so the fields on both sides must hold what nginx puts there. Call it in the balancer phase.
--
-- native.lua copies this function to another Lua state, so it cannot use upvalues.
-- @tparam number|nil known_offset the second result of an earlier call, which saves the search
-- @return a headgate_upstream_handlers and its offset in words; nil if no offset fits
return function(ffi, r, known_offset)
    local MIN_WORD_OFFSET, MAX_WORD_OFFSET = 80, 160
    local tries = r.states
    local current_try = ffi.cast("void *", tries.first + (tries.count - 1) * tries.size)
    for offset = known_offset or MIN_WORD_OFFSET, known_offset or MAX_WORD_OFFSET do
        local fields = ffi.cast("headgate_upstream_handlers *", ffi.cast("void **", r.upstream) + offset)
        local time_fits = fields.start_time <= ffi.C.ngx_current_msec and fields.start_time >= r.upstream.peer.start_time
        if time_fits and fields.current_try == current_try then
            -- The context of the input filter is the request. Only the gRPC module has another one, and it has no cache key.
            local context = fields.input_filter_context
            local context_fits = context == r or context ~= nil and fields.create_key == nil
            if context_fits and fields.create_request ~= nil and fields.reinit_request ~= nil and fields.process_header ~= nil then
                return fields, offset
            end
        end
    end
    return nil
end
