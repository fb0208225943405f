package traffic

import (
	"context"
	"log/slog"
	"time"

	"headgate/internal/tick"
)

const readInterval = 2 * time.Second

// Config holds the dependencies of Meter.Run.
type Config struct {
	// FetchReport returns the request counts that the nginx workers have reported since the last call. Its error is shown as
	// Traffic.Unavailable.
	FetchReport func(context.Context) ([]byte, error)
	// FetchFailures returns the workers' reports of failed requests and about upstreams. It may be nil.
	FetchFailures func(context.Context) ([]byte, error)
	// CountVIPs returns how many VIPs this host serves, and how many its group has. It may be nil.
	CountVIPs func(context.Context) (served, all int)
	// File stores the statistics of the last hour across a restart of the daemon.
	File string
	Log  *slog.Logger
}

func (m *Meter) Run(ctx context.Context, c Config) error {
	m.load(c.File, time.Now())
	log := failureLog{log: c.Log}
	for {
		select {
		case <-ctx.Done():
			if err := m.save(c.File); err != nil {
				c.Log.Warn("the traffic figures of the last hour are not kept", "err", err)
			}
			return nil
		case <-tick.After(readInterval):
		}
		report, err := c.FetchReport(ctx)
		var lines []byte
		if len(report) > 0 && c.FetchFailures != nil { // without requests there are no failures, so an idle host saves the call
			lines, _ = c.FetchFailures(ctx) // After an error, the failures are counted without their reasons.
		}
		failures := decodeFailures(lines)
		now := time.Now()
		m.addFailures(now, failures)
		m.addUpstreamReports(now, lines)
		if err != nil {
			m.recordFetchError(now, err)
		} else {
			m.Add(now, report)
		}
		log.write(now, failures)
		if c.CountVIPs != nil {
			m.forgetOutcomesIfVIPsLeft(func() (int, int) { return c.CountVIPs(ctx) })
		}
	}
}
