package vipd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"headgate/config"
	"headgate/internal/process"
	"headgate/internal/tick"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
	"headgate/vip/speaker"
)

// proxyCheck finds out whether the local proxy can serve. It polls the state, and pauses that while a worker answers the cheaper echoes.
type proxyCheck struct {
	log     *slog.Logger
	state   func(ctx context.Context) (luapush.State, error)
	echo    func(ctx context.Context) (echoer, error) // nil: only the state is polled
	every   func(ctx context.Context, period time.Duration, f func()) error
	close   func()
	timeout time.Duration // after which a silent proxy counts as hung
	look    func(pids []int) condition
	veto    func() string // why this host must not serve although its proxy can; "" when it may

	relay relayCheck

	pids      []int  // of the workers that were seen last
	luaBuild  string // likewise
	echoFails string // the Lua build that is too old to answer echoes
	// newWorkers is set while pids changes from poll to poll. More workers may be starting, which diagnose must know.
	newWorkers bool
}

const (
	// checkEvery is the time between two polls of the state. With the timeout it bounds how long a hung proxy goes unnoticed; a dead one fails the next
	// check.
	checkEvery = 30 * time.Millisecond
	// starvedTimeouts is how many timeouts a proxy gets while its workers wait for a CPU. With 30 busy processes on two cores, 0.4 s was too short.
	starvedTimeouts = 10
	// late is the delay of a timer that shows that this process itself was stopped or starved.
	late = 50 * time.Millisecond
	// questionLimit ends a question that nobody waits for any more.
	questionLimit = 10 * time.Second
)

func newProxyCheck(c config.Config, log *slog.Logger) *proxyCheck {
	client := luapush.New(luapush.Config{Socket: assemble.PathsOf(c).ControlSocket, Timeout: questionLimit, FailFastWhenFull: true})
	p := &proxyCheck{
		log: log, state: client.State, close: client.Close, timeout: time.Duration(c.VIP.ProxyTimeout), look: diagnose,
		every: tick.Every, veto: func() string { return "" },
	}
	if p.timeout >= 2*echoEvery { // echoes are too far apart for a shorter one
		p.echo = func(ctx context.Context) (echoer, error) { return client.Echo(ctx) }
	}
	return p
}

// answer is what one question gave.
type answer struct {
	state luapush.State
	err   error
}

// run sends the proxy's health whenever it changes, until ctx ends.
func (p *proxyCheck) run(ctx context.Context, send func(speaker.Health)) error {
	last := speaker.Health{Reason: "not asked yet"}
	first := true
	ticker := time.NewTicker(checkEvery)
	defer ticker.Stop()
	var echoes *echoes
	for {
		now := p.ask(ctx, echoes.overdue)
		echoes.end()
		echoes = nil
		if ctx.Err() != nil {
			return nil
		}
		if now.Ready && p.relay.lost() {
			now = speaker.Health{Why: speaker.Silent, Reason: "the stream process does not answer: systemctl restart headgate-stream"}
		}
		if why := p.veto(); why != "" {
			now = speaker.Health{Reason: why}
		}
		if first || now != last {
			p.notifyOf(now, last)
			first = false
			last = now
			send(now)
		}
		if now.Ready {
			echoes = p.followEchoes(ctx)
		}
		select {
		case <-ctx.Done():
			echoes.end()
			return nil
		case <-ticker.C:
		}
	}
}

func (p *proxyCheck) notifyOf(now, last speaker.Health) {
	if now.Ready != last.Ready {
		p.log.Info("the proxy's health changed", "ready", now.Ready, "reason", now.Reason)
	}
}

// ask checks the proxy once. A starved proxy gets more time than a hung one, so that a busy host does not hand its VIPs to an equally busy
// one. Time in which this process did not run does not count. overdue reports whether an echo is still unanswered: then a part of the timeout has
// passed already.
func (p *proxyCheck) ask(ctx context.Context, overdue func() bool) speaker.Health {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan answer, 1) // so that the goroutine ends when nobody waits any more
	go func() { answers <- p.poll(ctx) }()
	for waits, short := 0, overdue(); waits < starvedTimeouts; short = false {
		limit := p.timeout
		if short {
			limit -= echoLead
		}
		a, in, answered := await(ctx, answers, limit)
		switch {
		case answered:
			return p.judge(a)
		case ctx.Err() != nil:
			return speaker.Health{}
		case in:
			waits++
			if p.look(p.pids) == hung && (!short || overdue()) {
				waits = starvedTimeouts
			}
		}
	}
	return speaker.Health{Why: speaker.Silent, Reason: fmt.Sprintf("the proxy says nothing for %s", p.timeout)}
}

// poll requests the proxy's state. If a worker crashes while it responds, poll tries again at once: a client may have caused the crash,
// so it must not move the VIPs. This does not delay a failover, because a dead proxy refuses the next connection.
func (p *proxyCheck) poll(ctx context.Context) (a answer) {
	const maxTries = 3
	for range maxTries {
		a.state, a.err = p.state(ctx)
		if !errors.Is(a.err, io.EOF) && !errors.Is(a.err, io.ErrUnexpectedEOF) {
			break
		}
	}
	return a
}

// await waits for an answer. in reports that the timer fired in time.
func await(ctx context.Context, answers <-chan answer, limit time.Duration) (a answer, in, answered bool) {
	begin := time.Now()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case a = <-answers:
		return a, true, true
	case <-ctx.Done():
		return answer{}, true, false
	case <-timer.C:
		return answer{}, time.Since(begin) < limit+late, false
	}
}

func (p *proxyCheck) judge(a answer) speaker.Health {
	switch {
	case errors.Is(a.err, luapush.ErrFull):
		// Moving the VIP would cut every connection of this host, and bring the same load to the next one.
		return speaker.Health{Ready: true, Reason: "the proxy is running, but has no free connection"}
	case errors.Is(a.err, luapush.ErrUnreachable):
		return speaker.Health{Why: speaker.Dead, Reason: "nobody answers on the proxy's control socket"}
	case a.err != nil:
		return speaker.Health{Why: speaker.Silent, Reason: "the proxy's control socket: " + a.err.Error()}
	}
	before := p.pids
	p.pids = nil
	p.luaBuild = a.state.LuaBuild
	for _, w := range a.state.Workers {
		p.pids = append(p.pids, w.PID)
	}
	p.newWorkers = before != nil && !slices.Equal(before, p.pids)
	switch {
	case a.state.Revision == 0:
		return speaker.Health{Why: speaker.Dead, Reason: "the proxy has no complete revision yet"}
	case len(a.state.Workers) == 0:
		return speaker.Health{Why: speaker.Dead, Reason: "no worker of the proxy reports"}
	case a.state.Listeners != nil && *a.state.Listeners == 0:
		// Anything that answers on the VIP's ports is then another program.
		return speaker.Health{Why: speaker.Dead, Reason: "the proxy has no listener yet: the configuration with the listeners was not loaded"}
	}
	return speaker.Health{Ready: true, Reason: "the proxy serves a complete revision"}
}

// condition is why a proxy does not answer.
type condition int

const (
	hung    condition = iota // its workers are stopped, gone, or sleep although they are asked
	starved                  // they would run if they got the CPU, or wait for a disk
)

// diagnose reads the workers' states (proc_pid_stat(5)). If they sleep, it also reads the length of the run queue (proc_loadavg(5)), because on
// a busy machine a woken worker may not have run yet.
func diagnose(pids []int) condition {
	asleep := false
	for _, pid := range pids {
		switch state := process.ByPID(pid).State(); {
		case process.IsBusyState(state):
			return starved
		case state == 'S' || state == 'I':
			asleep = true
		}
	}
	const crowd = 2 // processes that want to run, for each CPU
	if asleep && runnable() > crowd*runtime.NumCPU() {
		return starved
	}
	return hung
}

// runnable is the number of runnable threads; 0 if it is unknown.
func runnable() int {
	text, err := os.ReadFile("/proc/loadavg")
	words := strings.Fields(string(text))
	if err != nil || len(words) < 4 {
		return 0
	}
	running, _, _ := strings.Cut(words[3], "/")
	n, err := strconv.Atoi(running)
	if err != nil {
		return 0
	}
	return n
}

// proxyHealth brings the proxy's health to the speaker.
func (p *Process) proxyHealth(ctx context.Context) error {
	var checks sync.WaitGroup
	defer checks.Wait()
	checks.Go(func() { p.proxy.relay.run(ctx, assemble.PathsOf(p.config)) })
	return p.proxy.run(ctx, func(h speaker.Health) {
		select {
		case p.health <- h:
		case <-ctx.Done():
		}
	})
}
