package main

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"

	slogjournal "github.com/systemd/slog-journal"

	"headgate/api/loglevel"
	"headgate/config"
	"headgate/internal/logqueue"
	"headgate/sync/source/kubewatch"
)

// newLogger logs to w, or to systemd's journal if log.format says so and standard error is connected to it (JOURNAL_STREAM,
// systemd.exec(5)). It also receives the log of client-go. The level may be changed at any time.
func newLogger(c config.Log, w io.Writer) (*slog.Logger, *slog.LevelVar, error) {
	return newQueuedLogger(c, w, nil)
}

// newQueuedLogger is newLogger for the long-running processes, which a stalled journal must not stop. Flush the queue before exiting.
// With a nil queue, the logger writes directly.
func newQueuedLogger(c config.Log, w io.Writer, queue *logqueue.Queue) (*slog.Logger, *slog.LevelVar, error) {
	toJournal := isJournal(w)
	if queue != nil {
		w = queue.Writer(w)
	}
	if toJournal {
		w = priorityWriter{w}
	}
	level := new(slog.LevelVar)
	level.Set(loglevel.Of(c.Level))
	options := &slog.HandlerOptions{Level: level}
	var handler slog.Handler
	switch {
	case c.Format == config.JSON:
		handler = slog.NewJSONHandler(w, options)
	case c.Format == config.Journal && os.Getenv("JOURNAL_STREAM") != "":
		h, err := slogjournal.NewHandler(&slogjournal.Options{Level: options.Level, ReplaceGroup: journalKey, ReplaceAttr: journalAttr})
		if err != nil {
			return nil, nil, fmt.Errorf("open the journal (log.format journal; write text to do without): %w", err)
		}
		handler = h
		if queue != nil {
			handler = queue.Handler(h)
		}
	default:
		handler = slog.NewTextHandler(w, options)
	}
	log := slog.New(withRoom{handler})
	if queue != nil {
		queue.OnRecovery = func(dropped int) { log.Warn("log lines were dropped while the log was stalled", "lines", dropped) }
	}
	kubewatch.RouteKlog(log)
	return log, level, nil
}

// withRoom repeats the key "component" as "room", its name in releases 0.1 and 0.2.
type withRoom struct{ slog.Handler }

func (h withRoom) WithAttrs(attrs []slog.Attr) slog.Handler {
	if i := slices.IndexFunc(attrs, func(a slog.Attr) bool { return a.Key == "component" }); i >= 0 {
		attrs = append(slices.Clip(attrs), slog.Attr{Key: "room", Value: attrs[i].Value})
	}
	return withRoom{h.Handler.WithAttrs(attrs)}
}

// journalKey makes a key that the journal accepts: upper case, digits and '_'.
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
