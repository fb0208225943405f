package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// The hosts are asked in one shuffled order, again and again: each equally often, none while its entries are still in a cache of the
// processor if there are many. A request is a text, or two texts with the serial number between them. wrk runs LuaJIT, too, and
// collects often so that long requests do not pile up in one chain of its own.
const wrkScript = `local sent, requests = %d, {
%s}
function init(args)
    math.randomseed(1)
    for i = #requests, 2, -1 do
        local j = math.random(i)
        requests[i], requests[j] = requests[j], requests[i]
    end
end
function request()
    sent = sent + 1
    local parts = requests[sent %% #requests + 1]
    if not parts[2] then
        return parts[1]
    end
    if sent %% 200 == 0 then
        collectgarbage()
    end
    return string.format("%%s%%016d%%s", parts[1], sent, parts[2])
end
function done(summary, latency, _)
    local e = summary.errors
    io.write(string.format("DONE %%d %%d %%d %%d\n", summary.requests,
        e.connect + e.read + e.write + e.status + e.timeout, latency:percentile(50), latency:percentile(99)))
end
`

// wrk sends the requests of the site to all hosts over kept connections, as fast as it is answered.
func wrk(ctx context.Context, a side, d time.Duration) (served, error) {
	var list strings.Builder
	for i := range a.site.hosts {
		for _, r := range a.site.asked() {
			lines := append([]string{"GET " + r.path + " HTTP/1.1", "Host: " + a.site.host(i)}, r.headers...)
			list.WriteString("{")
			for part := range strings.SplitSeq(strings.Join(lines, "\r\n")+"\r\n\r\n", serial) {
				fmt.Fprintf(&list, "%q,", part)
			}
			list.WriteString("},\n")
		}
	}
	script := filepath.Join(a.stage.Dir, a.name+".wrk.lua")
	if err := os.WriteFile(script, fmt.Appendf(nil, wrkScript, a.sent.Load(), list.String()), 0o600); err != nil {
		return served{}, fmt.Errorf("write the script of wrk: %w", err)
	}
	cmd := exec.CommandContext(ctx, "wrk", "-t", "1", "-c", strconv.Itoa(a.connections()),
		"-d", fmt.Sprintf("%ds", int(d.Seconds())), "-s", script, a.site.scheme()+"://"+a.address+"/")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	if err != nil {
		return served{}, fmt.Errorf("wrk: %w\n%s", err, out)
	}
	s, err := parseDone(string(out))
	a.sent.Add(int64(s.requests + a.connections()))
	return s, err
}

// parseDone reads what the script of wrk says at the end: requests, errors and microseconds.
func parseDone(out string) (served, error) {
	_, last, _ := strings.Cut(out, "DONE ")
	var n [4]int
	fields := strings.Fields(last)
	if len(fields) != len(n) {
		return served{}, fmt.Errorf("wrk said nothing of its result:\n%s", out)
	}
	for i, field := range fields {
		var err error
		if n[i], err = strconv.Atoi(field); err != nil {
			return served{}, fmt.Errorf("wrk's result %q: %w", last, err)
		}
	}
	if n[1] != 0 {
		return served{}, fmt.Errorf("%d of %d requests failed:\n%s", n[1], n[0], out)
	}
	return served{requests: n[0], p50: time.Duration(n[2]) * time.Microsecond, p99: time.Duration(n[3]) * time.Microsecond}, nil
}
