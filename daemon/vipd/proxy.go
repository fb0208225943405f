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

// proxyCheck is the health check of the local nginx, "the proxy". If the check fails, the virtual IPs (VIPs) move to another host.
//
// The check polls nginx's state on the control socket. While nginx is healthy, the check polls less often, and sends cheaper pings
// ("echoes") in between. An unanswered echo triggers a poll at once. Only a poll decides about the health.
type proxyCheck struct {
	results chan speaker.Health

	log        *slog.Logger
	fetchState func(ctx context.Context) (luapush.State, error)
	dialEcho   func(ctx context.Context) (echoer, error)                       // nil disables echoes
	every      func(ctx context.Context, period time.Duration, f func()) error // calls f periodically, to send the echoes
	close      func()
	timeout    time.Duration               // after this time without a response, nginx counts as hung
	diagnose   func(pids []int) stallCause // tells a hung nginx from one that is waiting for a CPU
	veto       func() string               // returns another reason why this host must not serve, or ""

	streamProcess relayCheck
	// onState gets each state before the health that results from it is sent. While it returns true, the state is polled more often.
	onState func(ctx context.Context, state luapush.State) bool

	workerPIDs []int // the PIDs of nginx's workers, from the last poll
	// workersChanged is set if the last poll found different workers. More may be starting, so the state must be polled again soon.
	workersChanged bool
	awaitsChange   bool // the last result of onState
}

const (
	// statePollInterval is the time between two polls if no echoes are sent. A dead nginx is then noticed within that time, and a hung nginx
	// after that time plus the timeout.
	statePollInterval = 30 * time.Millisecond
	// starvedTimeouts is how many timeouts in a row are tolerated while the workers are waiting for a CPU.
	// With 30 busy processes on two cores, a total of 0.4 s proved too short.
	starvedTimeouts = 10
	// If a timer fires more than maxTimerDelay late, this process itself was suspended or starved.
	maxTimerDelay = 50 * time.Millisecond
	// requestTimeout ends requests that the check has already given up on.
	requestTimeout = 10 * time.Second
)

func newProxyCheck(c config.Config, log *slog.Logger) *proxyCheck {
	client := luapush.New(luapush.Config{Socket: assemble.PathsOf(c).ControlSocket, Timeout: requestTimeout, FailFastWhenFull: true})
	p := &proxyCheck{
		results: make(chan speaker.Health),
		log:     log, fetchState: client.State, close: client.Close, timeout: c.ProxyTimeout(), diagnose: diagnose,
		every: tick.Every, veto: func() string { return "" },
	}
	if p.timeout >= 2*echoInterval { // A shorter timeout needs constant polling, because echoes are sent only every echoInterval.
		p.dialEcho = func(ctx context.Context) (echoer, error) { return client.Echo(ctx) }
	}
	return p
}

type pollResult struct {
	state luapush.State
	err   error
}

func (check *proxyCheck) run(ctx context.Context, send func(speaker.Health)) error {
	last := speaker.Health{Reason: "not asked yet"}
	first := true
	ticker := time.NewTicker(statePollInterval)
	defer ticker.Stop()
	// echoes is the session of the previous iteration, or nil.
	var echoes *echoSession
	for {
		// Keep the echoes' connection open during the poll, because checkOnce needs to see whether an overdue echo still gets its reply.
		current := check.checkOnce(ctx, echoes.overdue)
		echoes.end()
		echoes = nil
		if ctx.Err() != nil {
			return nil
		}
		if current.Ready && check.streamProcess.lost() {
			current = speaker.Health{
				Cause: speaker.ProxyUnresponsive, Reason: "the stream process does not answer: systemctl restart headgate-stream",
			}
		}
		if why := check.veto(); why != "" {
			current = speaker.Health{Cause: speaker.MustNotServe, Reason: why}
		}
		if first || current != last {
			check.logChange(current, last)
			first = false
			last = current
			send(current)
		}
		if current.Ready {
			echoes = check.runEchoSession(ctx)
		}
		select {
		case <-ctx.Done():
			echoes.end()
			return nil
		case <-ticker.C:
		}
	}
}

func (check *proxyCheck) logChange(current, last speaker.Health) {
	if current.Ready != last.Ready {
		check.log.Info("the proxy's health changed", "ready", current.Ready, "reason", current.Reason)
	}
}

// A hung nginx fails after one timeout. An nginx that is starved of CPU fails only after starvedTimeouts timeouts, so that a busy host does
// not hand its VIPs to an equally busy host.
//
// If an echo is still overdue, nginx has already been silent for a while, so the first wait is shortened.
func (check *proxyCheck) checkOnce(ctx context.Context, echoOverdue func() bool) speaker.Health {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan pollResult, 1) // buffered, so that the goroutine never blocks
	go func() { results <- check.poll(ctx) }()
	timeouts := 0
	for isFirstWait := true; timeouts < starvedTimeouts; isFirstWait = false {
		limit := check.timeout
		shortened := isFirstWait && echoOverdue()
		if shortened {
			limit -= overdueEchoDeduction
		}
		result, timerOnTime, responded := awaitResult(ctx, results, limit)
		if responded {
			if result.err == nil && check.onState != nil {
				check.awaitsChange = check.onState(ctx, result.state)
			}
			return check.evaluate(result)
		}
		if ctx.Err() != nil {
			return speaker.Health{}
		}
		if !timerOnTime {
			continue // This process itself was not running, so the wait says nothing about nginx.
		}
		timeouts++
		if check.diagnose(check.workerPIDs) != hung {
			continue
		}
		echoReplyCameLate := shortened && !echoOverdue()
		if echoReplyCameLate {
			continue // nginx has not been silent for a full timeout after all, so wait once more.
		}
		break
	}
	return speaker.Health{Cause: speaker.ProxyUnresponsive, Reason: fmt.Sprintf("the proxy has not responded for %s", check.timeout)}
}

// If a worker crashes while it responds, poll tries again at once: a client may have caused the crash, so it must not move the VIPs. This
// does not delay a failover, because a dead proxy refuses the next connection.
func (check *proxyCheck) poll(ctx context.Context) (result pollResult) {
	const maxTries = 3
	for range maxTries {
		result.state, result.err = check.fetchState(ctx)
		if !errors.Is(result.err, io.EOF) && !errors.Is(result.err, io.ErrUnexpectedEOF) { // A crashing worker causes an EOF.
			break
		}
	}
	return result
}

// timerOnTime is false if the timer fired late. This process was then suspended or starved itself, and the timeout proves nothing about
// nginx.
func awaitResult(ctx context.Context, results <-chan pollResult, limit time.Duration) (result pollResult, timerOnTime, responded bool) {
	begin := time.Now()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case result = <-results:
		return result, true, true
	case <-ctx.Done():
		return pollResult{}, true, false
	case <-timer.C:
		timerOnTime = time.Since(begin) < limit+maxTimerDelay
		return pollResult{}, timerOnTime, false
	}
}

// ProxyDead means that nginx certainly cannot serve, and ProxyUnresponsive that it may only be busy.
func (check *proxyCheck) evaluate(result pollResult) speaker.Health {
	switch {
	case errors.Is(result.err, luapush.ErrFull):
		// Moving the VIP would cut every connection of this host, and bring the same load to the next one.
		return speaker.Health{Ready: true, Reason: "the proxy is running, but has no free connection"}
	case errors.Is(result.err, luapush.ErrUnreachable):
		return speaker.Health{Cause: speaker.ProxyDead, Reason: "the proxy is not running, or does not listen on its control socket"}
	case result.err != nil:
		return speaker.Health{Cause: speaker.ProxyUnresponsive, Reason: "the proxy's control socket: " + result.err.Error()}
	}
	before := check.workerPIDs // nil at the first poll
	check.workerPIDs = nil
	for _, w := range result.state.Workers {
		check.workerPIDs = append(check.workerPIDs, w.PID)
	}
	check.workersChanged = before != nil && !slices.Equal(before, check.workerPIDs)
	switch {
	case result.state.Revision == 0: // nginx has not received any routes yet.
		return speaker.Health{Cause: speaker.ProxyDead, Reason: "the proxy has not received its routes yet"}
	case len(result.state.Workers) == 0:
		return speaker.Health{Cause: speaker.ProxyDead, Reason: "the proxy has no running worker"}
	case result.state.Listeners != nil && *result.state.Listeners == 0:
		// nginx has no listener. If the VIP's ports accept connections anyway, another program is listening on them.
		return speaker.Health{
			Cause: speaker.ProxyDead, Reason: "the proxy has no listener yet: the configuration with the listeners was not loaded",
		}
	}
	return speaker.Health{Ready: true, Reason: "the proxy serves a complete revision"}
}

type stallCause int

const (
	hung    stallCause = iota // The workers are stopped, gone, or asleep despite a pending request.
	starved                   // The workers are waiting for a CPU or a disk.
)

// diagnose finds out why the workers do not respond, from their states (proc_pid_stat(5)). If they sleep, it also reads the length of the
// run queue (proc_loadavg(5)). On a busy machine, a sleeping worker counts as starved, because it may not have had its turn yet.
func diagnose(pids []int) stallCause {
	asleep := false
	for _, pid := range pids {
		switch state := process.ByPID(pid).State(); {
		case process.IsBusyState(state):
			return starved
		case state == 'S' || state == 'I': // sleeping or idle
			asleep = true
		}
	}
	const maxRunnablePerCPU = 2
	if asleep && countRunnableThreads() > maxRunnablePerCPU*runtime.NumCPU() {
		return starved
	}
	return hung
}

// The library procfs returns only the three load averages from this file.
func countRunnableThreads() int {
	text, err := os.ReadFile("/proc/loadavg")
	words := strings.Fields(string(text))
	if err != nil || len(words) < 4 {
		return 0
	}
	// The fourth field is "runnable/total", such as "3/412".
	running, _, _ := strings.Cut(words[3], "/")
	n, err := strconv.Atoi(running)
	if err != nil {
		return 0
	}
	return n
}

func (p *Process) runProxyCheck(ctx context.Context) error {
	var checks sync.WaitGroup
	defer checks.Wait()
	checks.Go(func() { p.proxyHealth.streamProcess.run(ctx, assemble.PathsOf(p.config)) })
	return p.proxyHealth.run(ctx, func(h speaker.Health) {
		select {
		case p.proxyHealth.results <- h:
		case <-ctx.Done():
		}
	})
}
