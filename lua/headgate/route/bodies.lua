--- Limits the disk space of buffered request bodies. A request reserves space before its body is
-- read, and releases it when it ends. A host may use only a share of what the other hosts leave
-- free, so one host cannot take everything. uploads.lua streams the bodies that do not fit.
--
-- Buffered responses count towards the same space. They are never rejected: a response that gets
-- little or no space is read from the backend only as fast as the client takes it.
local ffi = require "ffi"
local namespace_of = require "headgate.route.backend_namespace"

local ceil, floor, min = math.ceil, math.floor, math.min

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
typedef struct {
    unsigned long block, fragment, blocks, free, available, files[3], id, flags, name, spare[8];
} headgate_disk;
int statvfs(const char *path, headgate_disk *disk);
]])

local KIB = 1024
--- Smaller bodies reserve no space. The limit on temporary files bounds their number.
_M.SMALL = 64 * KIB
-- A body up to this size is assumed to fit into the memory buffer, and to need no file.
local IN_MEMORY = KIB
-- Temporary files get half of a worker's file descriptors, and connections the other half. One host
-- may use most of the files that the other hosts leave free.
local FILES_SHARE = 1 / 2
local HOST_FILES_SHARE = 4 / 5
-- The reservation for a body of unknown length. Most are small; a longer one is counted as it grows
-- (growing_bodies.lua).
local UNKNOWN = KIB * KIB
-- A host's share of the space that other hosts leave free. Bodies that can be streamed instead get
-- less, so that they leave room for those that cannot.
local HOST_SHARE = 4 / 5
local STREAMABLE_SHARE = 1 / 2
-- The share of all hosts of a namespace together. Without it, four hosts could take 99.8 %.
local NAMESPACE_SHARE = 9 / 10
local FREE_SHARE = 20
local ALL, RESPONSES = "bodies", "responses"
local OF_NAMESPACE = "uploads/"
-- A response of unknown length gets this part of the available space. Most need far less.
local UNKNOWN_RESPONSE_SHARE = 1 / 32
-- Keys in the dict meta, for the status.
local LARGEST_USER, DISK_FULL = "largest body user", "body disk full"
local DISK_FULL_SECONDS = 60

--- How much may still be written to the disk of a folder before a twentieth of it is left.
-- @treturn number bytes; huge if it is unknown
-- @treturn number the bytes until it is full, likewise
function _M.free(folder)
    local disk = ffi.new("headgate_disk")
    if ffi.C.statvfs(folder, disk) ~= 0 then
        return math.huge, math.huge
    end
    local unit = tonumber(disk.fragment)
    local available = tonumber(disk.available) * unit
    return available - tonumber(disk.blocks) * unit / FREE_SHARE, available
end

--- @tparam table o space: bytes for all bodies; most: that the default profile allows, 0: any;
--   counters: see shared/counters.lua; free: function() bytes that may be written; place:
--   function() names the current request; ends: leave() will be called for each request; watch:
--   see growing_bodies.lua; meta: shared dict; file_limit: function() the limit of open files
function _M.new(o)
    return setmetatable({
        most = o.most, space = o.space / KIB, counters = o.counters, free = o.free, place = o.place,
        ends = o.ends, watch = o.watch, meta = o.meta,
        -- By place, of the requests in flight: KiB, and the counters that count them.
        sizes = {}, all = {}, hosts = {}, namespaces = {}, count = 0, outgrown = {},
        -- By place, the reservations of responses. count includes them.
        responses = {},
        -- KiB of this worker, by counter.
        mine = {},
        -- The bodies of this worker that may need a file: their number in all and by host, and the
        -- host of each by place. count includes them.
        files = 0, files_of_host = {}, file_owners = {}, file_limit = o.file_limit,
    }, mt)
end

local function add(self, counter, n)
    if counter then
        self.mine[counter] = (self.mine[counter] or 0) + n
        self.counters:set(counter, self.mine[counter])
    end
end

local function sum(self, counter)
    return counter and self.counters:sum(counter) or 0
end

--- @treturn string|nil the key of the counter that was the largest when it last grew
-- @treturn number its KiB now
local function largest_user(self)
    local key = self.meta:get(LARGEST_USER)
    return key, sum(self, key and self.counters:find(key))
end

local function note_user(self, key, counter)
    local _, largest = largest_user(self)
    if sum(self, counter) > largest then
        self.meta:safe_set(LARGEST_USER, key)
    end
end

--- Does a host or a namespace use more than a share of the space that the others leave free?
local function exceeds(self, all, own, share)
    self.counters:fence()
    local used = sum(self, own)
    local others = sum(self, all) - used
    return used > (self.space - others) * share
end

--- Count the bytes received so far of a body of unknown length.
-- @treturn boolean false: there is no room for it
local function grow(self, place, bytes, complete)
    local n, before = ceil(bytes / KIB), self.sizes[place]
    if bytes <= UNKNOWN then
        return true
    end
    local fits = complete or self.free() > 0
    if before then
        local all, own = self.all[place], self.hosts[place]
        local namespace = self.namespaces[place]
        add(self, all, n - before)
        add(self, namespace, n - before)
        add(self, own, n - before)
        fits = complete or fits and not exceeds(self, all, own, HOST_SHARE)
            and not exceeds(self, all, namespace, NAMESPACE_SHARE)
        if not fits then -- its file is freed at once, so it must not count against others
            add(self, all, -n)
            add(self, namespace, -n)
            add(self, own, -n)
        end
        self.sizes[place], self.outgrown[place] = fits and n or 0, not fits or nil
    end
    return fits
end

local function watch(self)
    local place = self.place()
    self.watch(function(bytes, complete) return grow(self, place, bytes, complete) end)
end

--- Did the current request fail for lack of space?
function _M:lacked_room()
    return self.outgrown[self.place()]
end

--- Reserve a file descriptor for the current body. The limit on connections does not cover these,
-- because a single HTTP/2 connection can carry over a hundred slow uploads.
-- @treturn boolean false if the host has used up its share
local function reserve_file(self, host)
    local place = self.place()
    if not self.ends or self.file_owners[place] then
        return true
    end
    self.most_files = self.most_files or self.file_limit() * FILES_SHARE
    local own = self.files_of_host[host] or 0
    local others = self.files - own
    if own >= (self.most_files - others) * HOST_FILES_SHARE then
        return false
    end
    self.file_owners[place] = host
    self.files_of_host[host] = own + 1
    self.files = self.files + 1
    self.count = self.count + 1
    return true
end

local function release_file(self, place)
    local host = self.file_owners[place]
    if host then
        self.file_owners[place] = nil
        self.files_of_host[host] = self.files_of_host[host] - 1
        self.files = self.files - 1
        self.count = self.count - 1
    end
end

--- @treturn boolean false if the body would take its host or its namespace beyond the share
local function reserve_space(self, host, length, share, route)
    local place = self.place()
    if self.sizes[place] then
        return true
    elseif length > self.free() * share then
        self.meta:safe_set(DISK_FULL, true, DISK_FULL_SECONDS)
        return false
    end
    local n = ceil(length / KIB)
    if not self.ends then
        return n <= self.space * share
    end
    local all, own = self.counters:find(ALL), self.counters:find(ALL .. "/" .. host)
    local namespace = route and self.counters:find(OF_NAMESPACE .. namespace_of(route))
    add(self, all, n)
    add(self, namespace, n)
    add(self, own, n)
    if exceeds(self, all, own, share) or exceeds(self, all, namespace, NAMESPACE_SHARE) then
        add(self, all, -n)
        add(self, namespace, -n)
        add(self, own, -n)
        return false
    end
    self.sizes[place], self.all[place], self.hosts[place] = n, all, own
    self.namespaces[place] = namespace
    self.count = self.count + 1
    note_user(self, ALL .. "/" .. host, own)
    return true
end

--- @treturn number|nil the largest body that a path allows
local function size_limit(self, most, profile)
    return most or not profile and self.most > 0 and self.most or nil
end

--- Reserve space for a body.
-- @tparam string host
-- @tparam number length of the body; -1 when it is not known
-- @tparam number|nil most that the path allows
-- @tparam string|nil profile of the path; nil is the default one, whose limit is self.most
-- @tparam table|nil route the body counts towards the namespace of its backend
-- @treturn boolean false if there is no space
function _M:enter(host, length, most, profile, route)
    most = size_limit(self, most, profile)
    if most and length > most then
        return true -- nginx answers 413, and reads nothing of it
    end
    if length < 0 then
        if self.watch and (not most or most > UNKNOWN) then
            watch(self)
        end
        length = min(most or UNKNOWN, UNKNOWN)
    end
    if length > IN_MEMORY and not reserve_file(self, host) then
        return false
    end
    return length <= _M.SMALL or reserve_space(self, host, length, HOST_SHARE, route)
end

--- Reserve space for a body of known length that could be streamed instead. enter() must follow
-- if it fits, and has the same parameters.
-- @treturn boolean false if the body should be streamed
function _M:fits(host, length, most, profile, route)
    local too_large = length > (size_limit(self, most, profile) or length) -- it will get 413
    return too_large or reserve_space(self, host, length, STREAMABLE_SHARE, route)
end

local function release_response(self, place)
    local reservation = self.responses[place]
    if reservation then
        for _, counter in ipairs(reservation.counters) do
            add(self, counter, -reservation.size)
        end
        self.responses[place] = nil
        self.count = self.count - 1
    end
end

--- Reserve space for the temporary file of the current response. All responses together get half
-- of the space, so that uploads always find room. One namespace gets at most half of that.
-- @tparam string namespace of the backend
-- @tparam number most bytes that the route allows
-- @tparam number|nil length of the response, if it is known
-- @treturn number the bytes that the file may have
function _M:reserve_response(namespace, most, length)
    local place = self.place()
    local key = RESPONSES .. "/" .. namespace
    local all = self.counters:find(ALL)
    local responses = self.counters:find(RESPONSES)
    local own = self.counters:find(key)
    if not (self.ends and all and responses and own) or self.responses[place] then
        return 0
    end
    local budget = min(self.space, self.free() / KIB) / 2
    local available = min(budget - sum(self, responses) - sum(self, own),
        self.space - sum(self, all)) / 2
    local wanted = length and ceil(length / KIB) or available * UNKNOWN_RESPONSE_SHARE
    local size = floor(min(wanted, available, most / KIB))
    if size * KIB < _M.SMALL then
        return 0
    end
    self.responses[place] = { size = size, counters = { all, responses, own } }
    self.count = self.count + 1
    for _, counter in ipairs(self.responses[place].counters) do
        add(self, counter, size)
    end
    self.counters:fence()
    if sum(self, responses) > budget then -- other workers have reserved at the same moment
        release_response(self, place)
        return 0
    end
    note_user(self, key, own)
    return size * KIB
end

--- @treturn table used, limit and users, in bytes, for control/resources.lua
function _M:usage()
    local users = {}
    local key, size = largest_user(self)
    if size > 0 then
        local kind, name = key:match("^(%l+)/(.*)$")
        users[(kind == ALL and "uploads to " or "responses of namespace ") .. name] = size * KIB
    end
    local used = key and sum(self, self.counters:find(ALL)) or 0
    return { used = used * KIB, limit = self.space * KIB, users = users }
end

--- Did an upload find no room on the disk recently, and is the disk still full?
function _M:disk_is_full()
    return self.meta:get(DISK_FULL) ~= nil and self.free() < UNKNOWN
end

--- A request ended (log phase).
function _M:leave()
    if self.count == 0 then
        return
    end
    local place = self.place()
    release_response(self, place)
    release_file(self, place)
    local n = self.sizes[place]
    if n then
        add(self, self.all[place], -n)
        add(self, self.hosts[place], -n)
        add(self, self.namespaces[place], -n)
        self.namespaces[place] = nil
        self.sizes[place], self.all[place], self.hosts[place] = nil, nil, nil
        self.outgrown[place] = nil
        self.count = self.count - 1
    end
end

return _M
