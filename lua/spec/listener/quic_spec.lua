local ffi = require "ffi"
local quic = require "headgate.listener.quic"

ffi.cdef "int epoll_create1(int flags);"

describe("a worker that exits", function()
    it("stops polling its UDP listeners, and no other socket", function()
        local C, EPOLL_CTL_ADD, AF_INET, SOCK_STREAM, SOCK_DGRAM = ffi.C, 1, 2, 1, 2
        local epoll, event = C.epoll_create1(0), ffi.new("char[16]")
        local sockets = { C.socket(AF_INET, SOCK_DGRAM, 0), C.socket(AF_INET, SOCK_STREAM, 0) }
        sockets[3] = C.socket(AF_INET, SOCK_DGRAM, 0)
        --- Try to add each socket (UDP, TCP, UDP) to the epoll instance. That succeeds only if the socket is not currently in it.
        local function add_all()
            local added = {}
            for i, fd in ipairs(sockets) do
                added[i] = C.epoll_ctl(epoll, EPOLL_CTL_ADD, fd, event) == 0
            end
            return added
        end
        assert.same({ true, true, true }, add_all())
        quic.leave()
        assert.same({ true, false, true }, add_all())
        for _, fd in ipairs({ epoll, unpack(sockets) }) do
            C.close(fd)
        end
    end)
end)
