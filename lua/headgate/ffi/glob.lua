--- Lists the paths that match a shell pattern, in sorted order.
local ffi = require "ffi"

-- Only the first two fields of libc's glob_t are read; `rest` reserves room for the others.
pcall(ffi.cdef, [[
typedef struct { size_t count; const char **paths; void *rest[14]; } headgate_glob_result;
int headgate_glob(const char *pattern, int flags, void *on_error, headgate_glob_result *) asm("glob");
void headgate_globfree(headgate_glob_result *) asm("globfree");
]])

return function(pattern)
    local matches, paths = ffi.new("headgate_glob_result"), {}
    if ffi.C.headgate_glob(pattern, 0, nil, matches) == 0 then
        for i = 1, tonumber(matches.count) do
            paths[i] = ffi.string(matches.paths[i - 1])
        end
    end
    ffi.C.headgate_globfree(matches)
    return paths
end
