package traffic

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"headgate/internal/statefile"
)

type historyFile struct {
	Format int    `json:"format"`
	Steps  []step `json:"steps"`
	// Streaks are stored by label, so that a restart hides no outage of a quiet route.
	Streaks map[string]*streak `json:"streaks,omitempty"`
}

func (m *Meter) save(file string) error {
	m.mu.RLock()
	text, err := json.Marshal(historyFile{Format: countsFormat, Steps: m.hour[:], Streaks: m.streaks})
	m.mu.RUnlock()
	if err != nil {
		return err
	}
	return statefile.Write(file, text, 0o640)
}

func (m *Meter) load(file string, now time.Time) {
	stored, _ := statefile.Load(file, parseHistory) // lost statistics are not worth a warning
	if stored.Steps == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advanceWindow(now)
	m.streaks = stored.Streaks
	maps.DeleteFunc(m.streaks, func(_ string, s *streak) bool { return s == nil })
	for _, s := range stored.Steps {
		if stepOf(now)-s.Number <= hourSteps {
			slot := ring(m.hour[:]).getOrReset(s.Number)
			*slot = s.Counts
		}
	}
	// The restored steps cover the window, so act as if measuring had begun one full window ago.
	m.measuredSeconds = windowSteps * stepSeconds
	m.measuringSince = m.polledAt.Add(-windowSteps * stepSeconds * time.Second)
}

func parseHistory(text []byte) (historyFile, error) {
	if bytes.HasPrefix(text, []byte("[")) {
		steps, err := parseFirstFormat(text)
		return historyFile{Steps: steps}, err
	}
	stored, err := statefile.JSON[historyFile](text)
	if err == nil && stored.Format != countsFormat {
		return historyFile{}, fmt.Errorf("the format %d is not known", stored.Format)
	}
	return stored, err
}

// firstFormatStep is an element of the list that releases up to 1.2 have stored. Its histogram ends with one bucket for all requests
// above 10 s. LongDurations says how many of them belong to each of the later buckets.
type firstFormatStep struct {
	Number uint32 `json:"Number"`
	Counts struct {
		counts
		LongDurations [3]uint32 `json:"LongDurations"`
	} `json:"Counts"`
}

func parseFirstFormat(text []byte) (steps []step, err error) {
	stored, err := statefile.JSON[[]firstFormatStep](text)
	if err != nil {
		return nil, err
	}
	for _, s := range stored {
		c := s.Counts.counts
		above10Seconds := buckets - len(s.Counts.LongDurations) - 1
		for i, n := range s.Counts.LongDurations {
			n = min(n, c.Durations[above10Seconds])
			c.Durations[above10Seconds] -= n
			c.Durations[above10Seconds+1+i] = n
		}
		steps = append(steps, step{Number: s.Number, Counts: c})
	}
	return steps, nil
}
