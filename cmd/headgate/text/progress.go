package text

import (
	"context"
	"fmt"
	"io"
	"time"
)

// Progress shows how many connections are still open. Only W must be set.
type Progress struct {
	W io.Writer
	// Overwrite reuses one line, for a terminal. Otherwise each change is a new line.
	Overwrite bool

	last int // what was shown last; 0: nothing
}

const (
	// countPeriod is the time between two counts.
	countPeriod = 500 * time.Millisecond
	// eraseLine is ECMA-48: to the start of the line, and erase it.
	eraseLine = "\r\x1b[K"
)

// Wait shows the count until it is zero or ctx ends, and returns the last count. The end of ctx is not an error.
func (p *Progress) Wait(ctx context.Context, count func() (int, error)) (left int, err error) {
	ticker := time.NewTicker(countPeriod)
	defer ticker.Stop()
	for {
		if left, err = count(); err != nil || left == 0 {
			return left, err
		}
		p.show(left)
		select {
		case <-ctx.Done():
			return left, nil
		case <-ticker.C:
		}
	}
}

func (p *Progress) show(open int) {
	if open == p.last {
		return
	}
	p.last = open
	begin := ""
	end := "\n"
	if p.Overwrite {
		begin = eraseLine
		end = ""
	}
	_, _ = fmt.Fprintf(p.W, "%s%s to the VIPs open%s", begin, connections(open), end) // End reports a broken W
}

func connections(n int) string {
	if n == 1 {
		return "1 connection"
	}
	return fmt.Sprintf("%d connections", n)
}

// End writes the last line.
func (p *Progress) End(format string, args ...any) error {
	begin := ""
	if p.Overwrite && p.last > 0 {
		begin = eraseLine
	}
	if _, err := fmt.Fprintf(p.W, begin+format+"\n", args...); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}
