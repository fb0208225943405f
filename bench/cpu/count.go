package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// callgrindCommand returns the command prefix that runs a proxy under callgrind, to count its CPU instructions. A side is one of the
// two compared proxies. Instrumentation is off at first, which makes the start and the warm-up much faster.
func (a side) callgrind() []string {
	return []string{"valgrind", "--tool=callgrind", "--quiet", "--instr-atstart=no", "--callgrind-out-file=" + a.profiles(), a.pipes()}
}

func (a side) profiles() string { return filepath.Join(a.stage.Dir, a.name+".callgrind") }

func (a side) pipes() string { return "--vgdb-prefix=" + filepath.Join(a.stage.Dir, "vgdb") }

// countInstructions returns the user-space instructions per request of a warmed-up worker. Requests are sent one at a time, so that
// the event loop does the same work no matter how busy the machine is.
//
// One Lua garbage collection (GC) costs as much as hundreds of requests, so the result would depend on whether a GC happens to run.
// Therefore the GC is stopped during the requests, and its average cost is added afterwards.
func count(ctx context.Context, r row, a side) (float64, error) {
	c := counter{side: a}
	if _, err := c.collect(ctx); err != nil {
		return 0, err
	}
	if err := c.command(ctx, "instrumentation", "on"); err != nil {
		return 0, err
	}
	clean, err := c.countCollection(ctx)
	if err != nil {
		return 0, err
	}
	if err := r.load.exactly(ctx, a, r.load.counted); err != nil {
		return 0, err
	}
	instructions, profile, err := c.dump(ctx)
	if err != nil {
		return 0, err
	}
	dirty, err := c.countCollection(ctx)
	if err != nil {
		return 0, err
	}
	// Add the cost of freeing the requests' garbage, and their share of the fixed cost of a collection.
	instructions += dirty.instructions - clean.instructions + dirty.cycles*clean.instructions
	return instructions / float64(r.load.counted*r.load.requests), a.keep(r, profile)
}

// saveProfile stores the callgrind profile, if the user has named a folder for profiles.
func (a side) keep(r row, profile []byte) error {
	if a.plan.keep == "" {
		return nil
	}
	file := filepath.Join(a.plan.keep, r.key+"."+a.name+".callgrind")
	return errors.Join(os.MkdirAll(a.plan.keep, 0o750), os.WriteFile(file, profile, 0o600))
}

// instructionCounter controls a proxy's callgrind through vgdb.
type counter struct {
	side
	dumps int // number of dumps so far; callgrind appends it to the file name
}

func (c *counter) command(ctx context.Context, words ...string) error {
	pids, err := c.worker.pids(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	arguments := append([]string{c.pipes(), fmt.Sprint("--pid=", pids[0])}, words...)
	if out, err := exec.CommandContext(ctx, "vgdb", arguments...).CombinedOutput(); err != nil { //nolint:gosec // our own arguments
		return fmt.Errorf("vgdb %s: %w\n%s", words[0], err, out)
	}
	return nil
}

// dump returns the instructions since the last dump, and their profile.
func (c *counter) dump(ctx context.Context) (float64, []byte, error) {
	if err := c.command(ctx, "dump"); err != nil {
		return 0, nil, err
	}
	c.dumps++
	profile, err := os.ReadFile(fmt.Sprint(c.profiles(), ".", c.dumps))
	if err != nil {
		return 0, nil, fmt.Errorf("read the profile: %w", err)
	}
	total, err := totalOf(string(profile))
	return total, profile, err
}

// parseProfileTotal returns the instruction count from the last line of a callgrind profile.
func totalOf(profile string) (float64, error) {
	_, last, _ := strings.Cut(profile, "\ntotals:")
	total, err := strconv.ParseFloat(strings.TrimSpace(last), 64)
	if err != nil {
		return 0, fmt.Errorf("read the total of the profile: %w", err)
	}
	return total, nil
}

// gcCost describes a forced, full Lua garbage collection.
type collection struct {
	instructions float64
	// cycles is how many such collections the freed garbage would have triggered in normal operation. It is usually far below 1.
	cycles float64
}

// measureGC forces a collection and returns its cost. The cost is zero for a proxy without Lua.
func (c *counter) countCollection(ctx context.Context) (full collection, err error) {
	if c.worker.collector == "" {
		return full, nil
	}
	if full.cycles, err = c.collect(ctx); err != nil {
		return full, err
	}
	full.instructions, _, err = c.dump(ctx)
	return full, err
}

// forceGC sends a request to collectorServer, and returns gcCost.cycles.
func (c *counter) collect(ctx context.Context) (float64, error) {
	if c.worker.collector == "" {
		return 0, nil
	}
	text, err := fetch(ctx, c.worker.collector, "/")
	if err != nil {
		return 0, err
	}
	cycles, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0, fmt.Errorf("read the answer of the collector: %w", err)
	}
	return cycles, nil
}

// collectorServer is an nginx server block that collects all garbage, stops the GC, and responds with gcCost.cycles.
// Lua starts a cycle after allocating live * (pause/100 - 1). The handler runs two cycles, because objects with finalizers need two,
// so it halves the result. The final brace closes the http block.
const collectorServer = `    server {
        listen %s;
        access_log off;
        location / {
            content_by_lua_block {
                local before = collectgarbage("count")
                collectgarbage()
                collectgarbage()
                collectgarbage("stop")
                local live, pause = collectgarbage("count"), collectgarbage("setpause", 200)
                collectgarbage("setpause", pause)
                ngx.print((before - live) / (live * (pause / 100 - 1)) / 2)
            }
        }
    }
}
`

// patchConfForCounting adds collectorServer to headgate's nginx.conf. It also disables periodic timers, because their work depends on
// the elapsed time and not on the number of requests.
func countable(conf, collector string) (string, error) {
	const load = "init_by_lua_block {"
	head, rest, found := strings.Cut(conf, load)
	rest, closed := strings.CutSuffix(rest, "}\n")
	if !found || !closed {
		return "", errors.New("headgate's nginx.conf does not end with an http block that has init_by_lua_block")
	}
	return head + load + " ngx.timer.every = function() return true end\n" + rest + fmt.Sprintf(collectorServer, collector), nil
}
