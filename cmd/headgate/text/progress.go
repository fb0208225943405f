package text

import (
	"context"
	"fmt"
	"io"
	"time"
)

// Progress shows how many client connections to the virtual IPs (VIPs) are still open while a host is drained. W is the only required
// field.
type Progress struct {
	W io.Writer
	// Overwrite redraws a single line, which suits a terminal. Otherwise each new count is printed on its own line.
	Overwrite bool

	last int // 0 until a count has been shown
}

const (
	// pollInterval is how often the open connections are counted.
	countPeriod = 500 * time.Millisecond
	// eraseLine moves the cursor to the start of the line and erases the line (an ECMA-48 escape sequence).
	eraseLine = "\r\x1b[K"
)

// Wait polls count and shows the result until it is zero or ctx is done. It returns the last count. A cancelled or expired ctx is not
// an error.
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
	_, _ = fmt.Fprintf(p.W, "%s%s to the VIPs open%s", begin, connections(open), end) // if W is broken, End reports the error
}

func connections(n int) string {
	if n == 1 {
		return "1 connection"
	}
	return fmt.Sprintf("%d connections", n)
}

// End prints the final message. On a terminal, the message replaces the count.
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
