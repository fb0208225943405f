--- Limits the disk space of buffered request bodies. A request reserves space before its body is read, and releases it when it ends. In
-- this file, a "host" is a virtual host, such as shop.test. Each host may use only a share of the space that the other hosts leave free,
-- so that one host cannot take everything.
--
-- Buffered responses count towards the same space. They are never rejected: a response that gets little or no space is read from the
-- backend only as fast as the client takes it.
--
-- Reservations are stored by "request key", a value that identifies a request among those that this worker is handling.
local ffi = require "ffi"
local namespace_of = require "headgate.route.backend_namespace"

local ceil, floor, min = math.ceil, math.floor, math.min

local _M = {}
local mt = { __index = _M }

-- headgate_disk is struct statvfs. `fragment` is the size of a block in bytes. pcall ignores a second declaration of the same names.
pcall(ffi.cdef, [[
typedef struct {
    unsigned long block, fragment, blocks, free, available, files[3], id, flags, name, spare[8];
} headgate_disk;
int statvfs(const char *path, headgate_disk *disk);
]])

local KIB = 1024
--- A body up to this size reserves no disk space. The limit on temporary files (FILES_SHARE) bounds how many such bodies are on the disk.
_M.SMALL = 64 * KIB
-- A body up to this size is assumed to fit into the memory buffer, and to need no file.
local IN_MEMORY_BYTES = KIB
-- Temporary files get half of a worker's file descriptors, and connections the other half.
local FILES_SHARE = 1 / 2
-- A host may have this share of the temporary files that the other hosts leave free.
local HOST_FILES_SHARE = 4 / 5
-- A body of unknown length first reserves 1 MiB, because most are small. If it gets longer, grow() extends the reservation.
local UNKNOWN_LENGTH_BYTES = KIB * KIB
-- A host may reserve this share of the disk space that the other hosts leave free.
local HOST_SHARE = 4 / 5
-- The lower share for a body that could be streamed instead. It leaves room for the bodies that must be buffered.
local STREAMABLE_SHARE = 1 / 2
-- The same kind of limit for all hosts of a namespace together. Without it, each of those hosts could take 80 % of what is left, so four
-- hosts would get 80 + 16 + 3.2 + 0.6 = 99.8 %.
local NAMESPACE_SHARE = 9 / 10
local DISK_RESERVE_DIVISOR = 20 -- 1/20 of the disk always stays free
-- The reserved space is counted in KiB, in counters that all workers share. These are their names:
--   "bodies"               all uploads (request bodies) and responses
--   "bodies/HOST"          the uploads to one host
--   "uploads/NAMESPACE"    the uploads to one namespace
--   "responses"            all responses
--   "responses/NAMESPACE"  the responses of one namespace
local TOTAL_COUNTER, RESPONSES_COUNTER = "bodies", "responses"
local NAMESPACE_PREFIX = "uploads/"
-- A response of unknown length reserves this share of the space that is available to its namespace. Most need far less.
local UNKNOWN_RESPONSE_SHARE = 1 / 32
-- Keys in the shared dict `meta`, from which the status report is built.
local LARGEST_USER, DISK_FULL = "largest body user", "body disk full"
local DISK_FULL_SECONDS = 60

--- Both results are math.huge if the free space is unknown.
-- @treturn number the bytes that may be written until only 5 % of the disk is free
-- @treturn number the bytes until the disk is completely full
function _M.free(folder)
    local disk = ffi.new("headgate_disk")
    if ffi.C.statvfs(folder, disk) ~= 0 then
        return math.huge, math.huge
    end
    local unit = tonumber(disk.fragment)
    local available = tonumber(disk.available) * unit
    return available - tonumber(disk.blocks) * unit / DISK_RESERVE_DIVISOR, available
end

--- @tparam table deps
--   total_bytes        the total bytes for all bodies
--   default_max_bytes  the default limit for one body; 0 means unlimited
--   counters           counters that are shared between workers; see shared/counters.lua
--   free_disk_bytes    returns the bytes that may still be written to the disk
--   place              returns the request key of the current request; stored as self.request_key
--   can_release        true if release() will be called for every request; otherwise nothing is reserved
--   watch_growth       reports the growth of a body of unknown length; see growing_bodies.lua
--   meta               a shared dict for status information
--   file_limit         returns the worker's limit of open files
function _M.new(deps)
    return setmetatable({
        space_kib = deps.total_bytes / KIB,
        default_max_bytes = deps.default_max_bytes, counters = deps.counters, free_disk_bytes = deps.free_disk_bytes,
        request_key = deps.place,
        can_release = deps.can_release, watch_growth = deps.watch_growth, meta = deps.meta,
        reservation_count = 0, -- of uploads, responses and files together
        -- The reservations of uploads. To avoid allocating a table for each request, every property has its own table, by request key.
        reserved_kib = {},
        total_counters = {}, host_counters = {}, namespace_counters = {},
        outgrown = {}, -- true if the upload was aborted because its body has outgrown the available space
        response_reservations = {}, -- by request key
        -- This worker's contribution to each counter.
        worker_kib = {},
        -- This worker's bodies that may need a temporary file.
        file_count = 0, file_count_by_host = {}, file_host_by_request = {}, file_limit = deps.file_limit,
    }, mt)
end

-- A counter is nil if this worker has no slot in the shared counters.
local function add_to_counter(self, counter, kib)
    if counter then
        local total = (self.worker_kib[counter] or 0) + kib
        self.worker_kib[counter] = total ~= 0 and total or nil
        self.counters:set(counter, total)
    end
end

local function sum(self, counter)
    return counter and self.counters:sum(counter) or 0
end

--- The largest user is only updated when space is reserved.
-- @treturn string|nil the name of its counter, such as "bodies/shop.test"
-- @treturn number the current value of that counter, in KiB
local function largest_user(self)
    local counter_name = self.meta:get(LARGEST_USER)
    return counter_name, sum(self, counter_name and self.counters:find_for_limit(counter_name))
end

local function update_largest_user(self, counter_name, counter)
    local _, largest = largest_user(self)
    if sum(self, counter) > largest then
        self.meta:safe_set(LARGEST_USER, counter_name)
    end
end

local function exceeds_share(self, total_counter, own_counter, share)
    self.counters:fence() -- a memory barrier, so that two workers that reserve at the same time see each other
    local used = sum(self, own_counter)
    local others = sum(self, total_counter) - used
    return used > (self.space_kib - others) * share
end

--- `complete` is true if that is the whole body.
local function grow(self, request_key, bytes, complete)
    local kib = ceil(bytes / KIB)
    local previous_kib = self.reserved_kib[request_key]
    if bytes <= UNKNOWN_LENGTH_BYTES then
        return true
    end
    local fits = complete or self.free_disk_bytes() > 0
    if previous_kib then
        local total_counter = self.total_counters[request_key]
        local host_counter = self.host_counters[request_key]
        local namespace_counter = self.namespace_counters[request_key]
        add_to_counter(self, total_counter, kib - previous_kib)
        add_to_counter(self, namespace_counter, kib - previous_kib)
        add_to_counter(self, host_counter, kib - previous_kib)
        if fits and not complete then
            fits = not exceeds_share(self, total_counter, host_counter, HOST_SHARE)
                and not exceeds_share(self, total_counter, namespace_counter, NAMESPACE_SHARE)
        end
        if not fits then -- the upload is aborted and its file is freed at once, so release the whole reservation now
            add_to_counter(self, total_counter, -kib)
            add_to_counter(self, namespace_counter, -kib)
            add_to_counter(self, host_counter, -kib)
        end
        self.reserved_kib[request_key] = fits and kib or 0
        self.outgrown[request_key] = not fits or nil
    end
    return fits
end

local function start_watching_growth(self)
    local request_key = self.request_key()
    self.watch_growth(function(bytes, complete) return grow(self, request_key, bytes, complete) end)
end

function _M:lacked_room()
    return self.outgrown[self.request_key()]
end

--- The limit on connections does not bound the number of temporary files, because a single HTTP/2 connection can carry over a hundred slow
-- uploads.
-- @treturn boolean false if the host has used up its share
local function reserve_file(self, host)
    local request_key = self.request_key()
    if not self.can_release or self.file_host_by_request[request_key] then
        return true
    end
    self.max_files = self.max_files or self.file_limit() * FILES_SHARE
    local host_files = self.file_count_by_host[host] or 0
    local others = self.file_count - host_files
    if host_files >= (self.max_files - others) * HOST_FILES_SHARE then
        return false
    end
    self.file_host_by_request[request_key] = host
    self.file_count_by_host[host] = host_files + 1
    self.file_count = self.file_count + 1
    self.reservation_count = self.reservation_count + 1
    return true
end

local function release_file(self, request_key)
    local host = self.file_host_by_request[request_key]
    if host then
        self.file_host_by_request[request_key] = nil
        local remaining = self.file_count_by_host[host] - 1
        self.file_count_by_host[host] = remaining > 0 and remaining or nil
        self.file_count = self.file_count - 1
        self.reservation_count = self.reservation_count - 1
    end
end

local function reserve_space(self, host, length, share, route)
    local request_key = self.request_key()
    if self.reserved_kib[request_key] then
        return true -- already reserved by reserve_streamable()
    elseif length > self.free_disk_bytes() * share then -- the share also applies to the space that is really free on the disk
        self.meta:safe_set(DISK_FULL, true, DISK_FULL_SECONDS)
        return false
    end
    local kib = ceil(length / KIB)
    if not self.can_release then
        -- The reservation would never be released, so only check that this one body fits.
        return kib <= self.space_kib * share
    end
    local total_counter = self.counters:find_for_limit(TOTAL_COUNTER)
    local host_counter = self.counters:find_for_limit(TOTAL_COUNTER .. "/" .. host)
    local namespace_counter = route and self.counters:find_for_limit(NAMESPACE_PREFIX .. namespace_of(route))
    -- Add first and check afterwards, so that two workers cannot both take the last free space.
    add_to_counter(self, total_counter, kib)
    add_to_counter(self, namespace_counter, kib)
    add_to_counter(self, host_counter, kib)
    if exceeds_share(self, total_counter, host_counter, share)
        or exceeds_share(self, total_counter, namespace_counter, NAMESPACE_SHARE) then
        add_to_counter(self, total_counter, -kib)
        add_to_counter(self, namespace_counter, -kib)
        add_to_counter(self, host_counter, -kib)
        return false
    end
    self.reserved_kib[request_key] = kib
    self.total_counters[request_key] = total_counter
    self.host_counters[request_key] = host_counter
    self.namespace_counters[request_key] = namespace_counter
    self.reservation_count = self.reservation_count + 1
    update_largest_user(self, TOTAL_COUNTER .. "/" .. host, host_counter)
    return true
end

--- The default limit does not apply to a route with a `profile`. Such a route has an nginx location of its own, whose limit is not known
-- here.
-- @treturn number|nil bytes; nil if no limit is known
local function size_limit(self, max_bytes, profile)
    if max_bytes then
        return max_bytes
    elseif not profile and self.default_max_bytes > 0 then
        return self.default_max_bytes
    end
    return nil
end

--- @tparam number length of the body; -1 when it is not known
-- @tparam table|nil route the request's route; the body also counts towards the namespace of the route's backend
-- @treturn boolean false if there is no space
function _M:reserve(host, length, max_bytes, profile, route)
    max_bytes = size_limit(self, max_bytes, profile)
    if max_bytes and length > max_bytes then
        return true -- nginx responds with 413 without reading the body
    end
    if length < 0 then
        local may_outgrow_reservation = not max_bytes or max_bytes > UNKNOWN_LENGTH_BYTES
        if self.watch_growth and may_outgrow_reservation then
            start_watching_growth(self)
        end
        length = min(max_bytes or UNKNOWN_LENGTH_BYTES, UNKNOWN_LENGTH_BYTES)
    end
    if length > IN_MEMORY_BYTES then
        local has_file = reserve_file(self, host)
        if not has_file then
            return false
        end
    end
    return length <= _M.SMALL or reserve_space(self, host, length, HOST_SHARE, route)
end

function _M:is_too_large(length, max_bytes, profile)
    local limit = size_limit(self, max_bytes, profile)
    return limit ~= nil and length > limit
end

--- @treturn boolean false if the body should be streamed. If it is true, the caller goes on to reserve(), as for any buffered body.
function _M:reserve_streamable(host, length, route)
    return reserve_space(self, host, length, STREAMABLE_SHARE, route)
end

local function release_response(self, request_key)
    local reservation = self.response_reservations[request_key]
    if reservation then
        for _, counter in ipairs(reservation.counters) do
            add_to_counter(self, counter, -reservation.kib)
        end
        self.response_reservations[request_key] = nil
        self.reservation_count = self.reservation_count - 1
    end
end

--- Reserve space for the temporary file of the current response. The budget for all responses together is half of the space, so that
-- uploads always find room.
-- @tparam string namespace of the backend
-- @tparam number max_bytes the largest file that the route allows
-- @tparam number|nil length of the response, if it is known
-- @treturn number the bytes that the file may have
function _M:reserve_response(namespace, max_bytes, length)
    local request_key = self.request_key()
    local namespace_counter_name = RESPONSES_COUNTER .. "/" .. namespace
    local total_counter = self.counters:find_for_limit(TOTAL_COUNTER)
    local responses_counter = self.counters:find_for_limit(RESPONSES_COUNTER)
    local namespace_counter = self.counters:find_for_limit(namespace_counter_name)
    local has_counters = total_counter and responses_counter and namespace_counter
    if not self.can_release or not has_counters or self.response_reservations[request_key] then
        return 0
    end

    -- These sizes are in KiB. A namespace may use half of the budget that the other namespaces leave free.
    local response_budget = min(self.space_kib, self.free_disk_bytes() / KIB) / 2
    local used_by_responses = sum(self, responses_counter)
    local used_by_namespace = sum(self, namespace_counter)
    local used_by_others = used_by_responses - used_by_namespace
    local namespace_limit = (response_budget - used_by_others) / 2
    local free_in_total = self.space_kib - sum(self, total_counter)
    local available = min(namespace_limit - used_by_namespace, free_in_total / 2)
    local wanted = length and ceil(length / KIB) or available * UNKNOWN_RESPONSE_SHARE
    local kib = floor(min(wanted, available, max_bytes / KIB))
    if kib * KIB < _M.SMALL then
        return 0
    end

    self.response_reservations[request_key] = { kib = kib, counters = { total_counter, responses_counter, namespace_counter } }
    self.reservation_count = self.reservation_count + 1
    for _, counter in ipairs(self.response_reservations[request_key].counters) do
        add_to_counter(self, counter, kib)
    end
    self.counters:fence() -- a memory barrier, so that the sum below includes other workers' reservations
    if sum(self, responses_counter) > response_budget then -- other workers have reserved at the same moment
        release_response(self, request_key)
        return 0
    end
    update_largest_user(self, namespace_counter_name, namespace_counter)
    return kib * KIB
end

function _M:usage()
    local users = {}
    local largest_counter_name, largest_kib = largest_user(self)
    if largest_kib > 0 then
        local kind, name = largest_counter_name:match("^(%l+)/(.*)$")
        local label = kind == TOTAL_COUNTER and "uploads to " or "responses of namespace "
        users[label .. name] = largest_kib * KIB
    end
    -- Without a largest user, nothing has ever been reserved.
    local used = largest_counter_name and sum(self, self.counters:find_for_limit(TOTAL_COUNTER)) or 0
    return { used = used * KIB, limit = self.space_kib * KIB, users = users }
end

function _M:disk_is_full()
    return self.meta:get(DISK_FULL) ~= nil and self.free_disk_bytes() < UNKNOWN_LENGTH_BYTES
end

--- Call this in the log phase.
function _M:release()
    if self.reservation_count == 0 then
        return
    end
    local request_key = self.request_key()
    release_response(self, request_key)
    release_file(self, request_key)
    local kib = self.reserved_kib[request_key]
    if kib then
        add_to_counter(self, self.total_counters[request_key], -kib)
        add_to_counter(self, self.host_counters[request_key], -kib)
        add_to_counter(self, self.namespace_counters[request_key], -kib)
        self.namespace_counters[request_key] = nil
        self.reserved_kib[request_key] = nil
        self.total_counters[request_key] = nil
        self.host_counters[request_key] = nil
        self.outgrown[request_key] = nil
        self.reservation_count = self.reservation_count - 1
    end
end

return _M
