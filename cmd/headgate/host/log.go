package host

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"

	slogjournal "github.com/systemd/slog-journal"

	"headgate/api/loglevel"
	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/internal/logqueue"
	"headgate/sync/source/kubewatch"
)

// The returned level may be changed at any time.
func newLogger(c config.Log, w io.Writer) (*slog.Logger, *slog.LevelVar, error) {
	return newQueuedLogger(c, w, nil)
}

// The queue keeps a stalled journal from blocking a long-running process. Flush the queue before exiting. With a nil queue, the logger
// writes directly.
func newQueuedLogger(c config.Log, w io.Writer, queue *logqueue.Queue) (*slog.Logger, *slog.LevelVar, error) {
	// IsJournal needs the underlying file, so call it before w is wrapped.
	toJournal := cli.IsJournal(w)
	if queue != nil {
		w = queue.Writer(w)
	}
	if toJournal {
		w = priorityWriter{w}
	}
	level := new(slog.LevelVar)
	level.Set(loglevel.ToSlog(c.Level))
	options := &slog.HandlerOptions{Level: level}
	var handler slog.Handler
	switch {
	case c.Format == config.JSON:
		handler = slog.NewJSONHandler(w, options)
	case c.Format == config.Journal && os.Getenv("JOURNAL_STREAM") != "":
		h, err := slogjournal.NewHandler(&slogjournal.Options{Level: options.Level, ReplaceGroup: journalKey, ReplaceAttr: journalAttr})
		if err != nil {
			return nil, nil, fmt.Errorf("open the journal (set log.format to text to log without it): %w", err)
		}
		handler = h
		if queue != nil {
			handler = queue.Handler(h)
		}
	default:
		handler = slog.NewTextHandler(w, options)
	}
	log := slog.New(handler)
	if queue != nil {
		queue.OnRecovery = func(dropped int) { log.Warn("log lines were dropped while the log was stalled", "lines", dropped) }
	}
	kubewatch.RouteKlog(log)
	return log, level, nil
}

func journalKey(key string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z':
			return r - 'a' + 'A'
		case r >= 'A' && r <= 'Z', r >= '0' && r <= '9':
			return r
		}
		return '_'
	}, key)
}

func journalAttr(_ []string, a slog.Attr) slog.Attr {
	a.Key = journalKey(a.Key)
	return a
}
