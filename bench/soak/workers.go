package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/internal/process"
	"headgate/test/kit/product"
)

// A worker's resident memory includes two things that keep growing for hours, but are bounded: LuaJIT's traces, and the cells of the
// algorithm adaptive. So a worker that is never reloaded is judged by the parts of its memory instead.

const probeAddress = "127.0.0.1:9999"

// probeServer measures the heaps of the worker whose PID is in the query, and discards its traces. Any other worker responds with 421.
// With reuseport, new connections reach every worker.
const probeServer = `server {
    listen ` + probeAddress + ` reuseport;
    access_log off;
    location / {
        content_by_lua_block {
            if tonumber(ngx.var.arg_pid) ~= ngx.worker.pid() then return ngx.exit(421) end
            jit.off(true, true)
            local ffi, util = require "ffi", require "jit.util"
            local function live_heap()
                for _ = 1, 4 do collectgarbage() end -- Finalizers and the string table need several cycles.
                return collectgarbage("count") * 1024
            end
            local found = { traces = 0, traceBytes = 0 }
            for number = 1, 65535 do
                local machine_code = util.tracemc(number)
                if machine_code then
                    found.traces, found.traceBytes = found.traces + 1, found.traceBytes + #machine_code
                end
            end
            local heap_with_traces = live_heap()
            jit.flush()
            found.luaBytes = live_heap()
            found.traceBytes = found.traceBytes + heap_with_traces - found.luaBytes
            pcall(ffi.cdef, [[
                typedef struct { size_t arena, ordblks, smblks, hblks, hblkhd, usmblks, fsmblks, uordblks, fordblks, keepcost; } soak_heap;
                soak_heap mallinfo2(void);
            ]])
            local c_heap = ffi.C.mallinfo2()
            found.cBytes = tonumber(c_heap.uordblks + c_heap.hblkhd)
            for _, dict in pairs(ngx.shared) do
                local address = dict:get("backlog/1/" .. 2 ^ 19)
                found.cellsAt = address and string.format("%x", address) or found.cellsAt
            end
            ngx.print(require("cjson").encode(found))
        }
    }
}
`

// workerParts is the memory of one worker.
type workerParts struct {
	Worker string `json:"worker"`
	Traces int    `json:"traces"`
	// TraceBytes is the machine code of the traces, and their share of the Lua heap.
	TraceBytes float64 `json:"traceBytes"`
	CellBytes  float64 `json:"cellBytes"`
	// LuaBytes and CBytes are the live heaps without the traces. SharedBytes is the resident shared memory without the cells.
	LuaBytes    float64 `json:"luaBytes"`
	CBytes      float64 `json:"cBytes"`
	SharedBytes float64 `json:"sharedBytes"`
}

func (w workerParts) judgedBytes() float64 { return w.LuaBytes + w.CBytes + w.SharedBytes }

func (h *host) installProbe(t testing.TB) {
	folder := filepath.Join(h.includeDir(), "http")
	product.Must(t, os.MkdirAll(folder, 0o755))
	product.Replace(t, filepath.Join(folder, "probe.conf"), probeServer)
}

func (h *host) probeWorkers(t testing.TB) (all []workerParts) {
	for i, pid := range activeWorkerPIDs(h.status(t).Proxy.MasterPID) {
		var answer struct {
			workerParts
			CellsAt string `json:"cellsAt"`
		}
		product.Eventually(t, func() error {
			response := h.localClient().Get(t.Context(), fmt.Sprintf("http://%s/?pid=%d", probeAddress, pid))
			if err := response.Expect(http.StatusOK); err != nil {
				return err
			}
			return json.Unmarshal([]byte(response.Body), &answer)
		})
		parts := answer.workerParts
		parts.Worker = h.Name + ": " + workerRole(i)
		parts.CellBytes = residentBytesOfMapping(t, pid, answer.CellsAt)
		status, err := process.ByPID(pid).Status()
		product.Must(t, err)
		parts.SharedBytes = float64(status.RssShmem) - parts.CellBytes
		all = append(all, parts)
	}
	return all
}

func workerRole(index int) string { return fmt.Sprint("nginx worker ", index+1) }

// start is the address of the mapping, in hexadecimal.
func residentBytesOfMapping(t testing.TB, pid int, start string) float64 {
	smaps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", pid))
	product.Must(t, err)
	_, mapping, _ := strings.Cut(string(smaps), "\n"+start+"-")
	_, resident, _ := strings.Cut(mapping, "\nRss:")
	var kibibytes float64
	if _, err := fmt.Sscan(resident, &kibibytes); err != nil {
		t.Fatalf("the process %d has no mapping at %q: %v", pid, start, err)
	}
	return kibibytes * 1024
}
