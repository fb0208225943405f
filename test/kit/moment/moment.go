// Package moment measures durations for the few tests whose subject is a time limit. It leaves out the time in which processes waited for a
// CPU, so that a limit is exact on an idle machine, but does not fail the test on an overloaded one.
package moment

import (
	"os"
	"regexp"
	"strconv"
	"time"
)

// Moment is a point in time, together with the total time that this machine's processes had spent waiting for a CPU by then.
type Moment struct {
	Wall    time.Time
	cpuWait time.Duration
}

var cpuPressure = regexp.MustCompile(`^some .* total=(\d+)`)

// Now counts no waits on a kernel without pressure stall information.
func Now() Moment {
	m := Moment{Wall: time.Now()}
	text, _ := os.ReadFile("/proc/pressure/cpu")
	if match := cpuPressure.FindStringSubmatch(string(text)); match != nil {
		microseconds, _ := strconv.ParseInt(match[1], 10, 64) // the pattern admits only digits
		m.cpuWait = time.Duration(microseconds) * time.Microsecond
	}
	return m
}

// Since does not count waits for a CPU.
func (m Moment) Since(earlier Moment) time.Duration {
	return m.Wall.Sub(earlier.Wall) - (m.cpuWait - earlier.cpuWait)
}
