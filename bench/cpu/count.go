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

// callgrind is the beginning of the command line of a counted proxy. It starts and warms up without instrumentation, which is much faster.
func (a side) callgrind() []string {
	return []string{"valgrind", "--tool=callgrind", "--quiet", "--instr-atstart=no", "--callgrind-out-file=" + a.profiles(), a.pipes()}
}

func (a side) profiles() string { return filepath.Join(a.stage.Dir, a.name+".callgrind") }

func (a side) pipes() string { return "--vgdb-prefix=" + filepath.Join(a.stage.Dir, "vgdb") }

// count returns the instructions that a warm worker runs in user space for one request. The requests come one after the other, so that
// the event loop takes the same turns however busy the machine is.
//
// A cycle of Lua's garbage collector costs as much as hundreds of requests, and would fall among them by chance. So the collector
// stands still, and the requests are charged what it takes to free their garbage, and their share of a cycle.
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
	instructions += dirty.instructions - clean.instructions + dirty.cycles*clean.instructions
	return instructions / float64(r.load.counted*r.load.requests), a.keep(r, profile)
}

func (a side) keep(r row, profile []byte) error {
	if a.plan.keep == "" {
		return nil
	}
	file := filepath.Join(a.plan.keep, r.key+"."+a.name+".callgrind")
	return errors.Join(os.MkdirAll(a.plan.keep, 0o750), os.WriteFile(file, profile, 0o600))
}

// counter controls the callgrind of a side.
type counter struct {
	side
	dumps int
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

// totalOf reads the last line of a profile.
func totalOf(profile string) (float64, error) {
	_, last, _ := strings.Cut(profile, "\ntotals:")
	total, err := strconv.ParseFloat(strings.TrimSpace(last), 64)
	if err != nil {
		return 0, fmt.Errorf("read the total of the profile: %w", err)
	}
	return total, nil
}

// collection is a full cycle of the garbage collector.
type collection struct {
	instructions float64
	// cycles says how many the garbage that it found would have caused; usually a small fraction of one.
	cycles float64
}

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

// collectorServer collects all garbage, stops the collector, and answers with collection.cycles. Objects with finalizers need two cycles,
// so the second one runs here, too, and counts as two.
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

// countable changes headgate's nginx.conf for counting. It adds the collector, and takes out the periodic timers: their work depends
// on how long the requests take, and not on how many they are.
func countable(conf, collector string) (string, error) {
	const load = "init_by_lua_block {"
	head, rest, found := strings.Cut(conf, load)
	rest, closed := strings.CutSuffix(rest, "}\n")
	if !found || !closed {
		return "", errors.New("headgate's nginx.conf does not end with an http block that has init_by_lua_block")
	}
	return head + load + " ngx.timer.every = function() return true end\n" + rest + fmt.Sprintf(collectorServer, collector), nil
}
