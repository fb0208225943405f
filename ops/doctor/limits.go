package doctor

import (
	"context"
	"os"
	"strconv"
	"strings"

	"headgate/config"
	"headgate/sync/assemble"
)

// checkOpenFileLimit checks that nginx may open enough files for its configured connections. If the daemon starts nginx, nginx can raise
// its limit up to the daemon's hard limit. If nginx runs as its own systemd unit (the mode External), that unit's limit applies.
func (r *checker) checkOpenFileLimit(context.Context) {
	wanted := uint64(assemble.RequiredFileDescriptors(r.Config))
	connections := r.Config.Proxy.WorkerConnections
	// Assume first that the daemon starts nginx. The limit of this command, /proc/self, then stands in for that of the daemon.
	process := "self"
	limitOwner := "this user"
	unit := "headgate.service"
	column := hardLimit
	if r.Config.Proxy.Mode == config.External {
		pid := r.proxyPID()
		if pid == 0 {
			r.ok("%d connections per worker: LimitNOFILE of the proxy's unit is checked once it runs", connections)
			return
		}
		process = strconv.Itoa(pid)
		limitOwner = "the running proxy"
		unit = "headgate-proxy.service"
		column = softLimit
	}
	text, err := os.ReadFile(r.systemPath("/proc/" + process + "/limits"))
	limit, found := parseOpenFileLimit(string(text), column)
	if err != nil || !found {
		r.ok("%d connections per worker; the limit of open files of %s cannot be read", connections, limitOwner)
		return
	}
	if limit >= wanted {
		r.ok("%s may open %d files, and %d connections per worker need %d", limitOwner, limit, connections, wanted)
		return
	}
	r.warn("%s may open only %d files, but %d connections per worker need %d, including those to endpoints: "+
		"connections beyond the limit are refused", limitOwner,
		limit, connections, wanted).
		fix("write LimitNOFILE=" + strconv.FormatUint(wanted, 10) + " into " + unit + ", or a smaller proxy.workerConnections")
}

// These are the indexes of the columns that follow a limit's name in /proc/PID/limits (see proc(5)).
const (
	softLimit = iota
	hardLimit
)

// The procfs library cannot be used, because it only provides the soft limit.
func parseOpenFileLimit(text string, column int) (uint64, bool) {
	for line := range strings.Lines(text) {
		rest, ok := strings.CutPrefix(line, "Max open files")
		if !ok {
			continue
		}
		fields := strings.Fields(rest)
		if len(fields) <= column {
			return 0, false
		}
		if fields[column] == "unlimited" {
			const higherThanAnyLimit = 1 << 62
			return higherThanAnyLimit, true
		}
		n, err := strconv.ParseUint(fields[column], 10, 64)
		return n, err == nil
	}
	return 0, false
}
