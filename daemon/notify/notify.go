// Package notify reports readiness and status to systemd (sd_notify(3)). It sends READY once the proxy serves a complete or the last known
// good state, STATUS at each change, WATCHDOG while the loop is alive, and STOPPING at the end. daemon runs it.
package notify

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"headgate/api/admin"
	"headgate/internal/health"
	"headgate/internal/tick"
)

// interval is how often the status is polled. Until READY it is firstInterval, because systemctl waits.
const (
	interval      = time.Second
	firstInterval = 50 * time.Millisecond
)

// Enabled reports whether systemd listens for messages.
func Enabled() bool { return os.Getenv("NOTIFY_SOCKET") != "" }

// Send sends a message to systemd. It does nothing if NOTIFY_SOCKET is not set.
func Send(message string) error {
	if _, err := daemon.SdNotify(false, message); err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	return nil
}

// Run reports changes until ctx ends. It feeds the watchdog only while beats rises, so systemd ends a process whose loop hangs. An error of
// send ends Run.
func Run(ctx context.Context, status func() admin.Status, beats func() uint64, send func(message string) error) error {
	every := firstInterval
	ready := false
	last := ""
	beaten := uint64(0)
	for {
		if now := beats(); now != beaten {
			beaten = now
			if err := send(daemon.SdNotifyWatchdog); err != nil {
				return err
			}
		}
		s := status()
		// The last known good state counts: a host that boots during an outage of its cluster is up.
		if (s.Ready || s.LastKnownGood) && !ready {
			ready = true
			every = interval
			if err := send(daemon.SdNotifyReady); err != nil {
				return err
			}
		}
		if now := line(s); now != last {
			last = now
			if err := send("STATUS=" + now); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return send(daemon.SdNotifyStopping)
		case <-tick.After(every):
		}
	}
}

// line is the text of STATUS: the state of the host, and its first condition.
func line(s admin.Status) string {
	served := fmt.Sprintf("revision %d: %d hosts, %d routes; %d problems",
		s.Revision.Applied, s.Counts.Hosts, s.Counts.Routes, len(s.Problems))
	conditions := s.AllConditions()
	if len(conditions) == 0 {
		return served
	}
	state := conditions.State()
	text := string(state) + ": " + admin.OneLine(conditions[0].Message)
	if state != health.Degraded {
		text += "; " + served
	}
	return text
}
