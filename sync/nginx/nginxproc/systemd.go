package nginxproc

import (
	"context"
	"fmt"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
)

// busTimeout limits a D-Bus call to systemd. It is long because reloading nginx's unit includes a test of the configuration.
const busTimeout = 30 * time.Second

// UnitReloader returns a function that reloads a systemd unit over D-Bus, for use as Config.ReloadUnit.
// A user other than root needs a polkit rule for the action org.freedesktop.systemd1.manage-units.
func UnitReloader(unit string) func(context.Context) error {
	return func(ctx context.Context) error { return ReloadUnit(ctx, unit) }
}

// ReloadUnit makes systemd reload a unit, like `systemctl reload`, and waits until the reload has finished.
func ReloadUnit(ctx context.Context, unit string) error {
	ctx, cancel := context.WithTimeout(ctx, busTimeout)
	defer cancel()
	bus, err := dbus.NewSystemConnectionContext(ctx)
	if err != nil {
		return fmt.Errorf("reload %s: cannot connect to systemd (without systemd, set proxy.mode to managed): %w", unit, err)
	}
	defer bus.Close()
	done := make(chan string, 1) // buffered, because the result may arrive after this function has returned
	const jobMode = "replace"    // replace conflicting queued jobs, as systemctl does by default
	if _, err := bus.ReloadUnitContext(ctx, unit, jobMode, done); err != nil {
		return fmt.Errorf("reload %s: %w", unit, err)
	}
	select {
	case result := <-done:
		if result != "done" {
			return fmt.Errorf("reload %s: systemd says %q: 'journalctl -u %s' shows why", unit, result, unit)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("reload %s: %w", unit, ctx.Err())
	}
}

// Stopping reports whether systemd has a stop job for a unit, as at shutdown. It is false during a restart, and after a crash.
func Stopping(ctx context.Context, unit string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, busTimeout)
	defer cancel()
	bus, err := dbus.NewSystemConnectionContext(ctx)
	if err != nil {
		return false, fmt.Errorf("ask systemd about %s: %w", unit, err)
	}
	defer bus.Close()
	jobs, err := bus.ListJobsContext(ctx)
	if err != nil {
		return false, fmt.Errorf("ask systemd about %s: %w", unit, err)
	}
	for _, j := range jobs {
		if j.Unit == unit {
			return j.JobType == "stop", nil
		}
	}
	return false, nil
}

// MainPID returns the PID of a systemd service's main process, or 0 if it has none.
func MainPID(ctx context.Context, unit string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, busTimeout)
	defer cancel()
	bus, err := dbus.NewSystemConnectionContext(ctx)
	if err != nil {
		return 0, fmt.Errorf("ask systemd about %s: %w", unit, err)
	}
	defer bus.Close()
	property, err := bus.GetServicePropertyContext(ctx, unit, "MainPID")
	if err != nil {
		return 0, fmt.Errorf("ask systemd about %s: %w", unit, err)
	}
	pid, _ := property.Value.Value().(uint32) // systemd declares the property as uint32
	return int(pid), nil
}
