// Package loglevel reads and changes the log level of a running headgate process. The daemon offers that through its API.
// headgate-vip serves Handler on its Unix socket, and GetOrSet is the client for that handler.
package loglevel

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"headgate/config"
	"headgate/internal/socket"
)

// Path is where Handler is mounted.
const Path = "/v1/log-level"

// Answer is the JSON body of both a response and a PUT request, such as {"level":"debug"}.
type Answer struct {
	Level config.LogLevel `json:"level"`
}

// Parse validates the name of a log level.
func Parse(text string) (config.LogLevel, error) {
	switch l := config.LogLevel(text); l {
	case config.Debug, config.Info, config.Warn, config.Error:
		return l, nil
	}
	return "", fmt.Errorf("%q is not a log level: write debug, info, warn or error", text)
}

// ToSlog converts a configured level to a slog.Level. An unknown level yields slog.LevelInfo.
func ToSlog(l config.LogLevel) slog.Level {
	switch l {
	case config.Debug:
		return slog.LevelDebug
	case config.Warn:
		return slog.LevelWarn
	case config.Error:
		return slog.LevelError
	case config.Info:
		return slog.LevelInfo
	}
	return slog.LevelInfo
}

func fromSlog(l slog.Level) config.LogLevel {
	switch {
	case l < slog.LevelInfo:
		return config.Debug
	case l < slog.LevelWarn:
		return config.Info
	case l < slog.LevelError:
		return config.Warn
	}
	return config.Error
}

const maxBodyBytes = 256

// Handler returns the current level for GET, and sets the level for PUT.
// It has no authentication, so mount it only where nobody but administrators can reach it.
func Handler(level *slog.LevelVar, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet:
		case http.MethodPut:
			var wanted Answer
			body := http.MaxBytesReader(w, r.Body, maxBodyBytes)
			if err := json.NewDecoder(body).Decode(&wanted); err != nil {
				http.Error(w, "decode the level: "+err.Error(), http.StatusBadRequest)
				return
			}
			l, err := Parse(string(wanted.Level))
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			Set(level, l, log)
		default:
			w.Header().Set("Allow", "GET, PUT")
			http.Error(w, "use GET or PUT", http.StatusMethodNotAllowed)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(Current(level)) // fails only if the client is gone
	})
}

// Current returns the current level.
func Current(level *slog.LevelVar) Answer { return Answer{Level: fromSlog(level.Level())} }

// Set changes the level. It logs a warning first, while the old level still applies, so that a log that goes quiet shows the reason.
func Set(level *slog.LevelVar, wanted config.LogLevel, log *slog.Logger) {
	before := fromSlog(level.Level())
	if before == wanted {
		return
	}
	log.Warn("the log level is set at run time", "from", before, "to", wanted)
	level.Set(ToSlog(wanted))
}

// ErrRefused means that the process responded with an error.
var ErrRefused = errors.New("not done")

const timeout = 5 * time.Second

// GetOrSet returns the log level of the process on the Unix socket at path. If wanted is not empty, it sets that level first.
func GetOrSet(ctx context.Context, path string, wanted config.LogLevel) (config.LogLevel, error) {
	request := socket.Request{Path: Path}
	if wanted != "" {
		request.Method, request.Body = http.MethodPut, []byte(`{"level":"`+wanted+`"}`)
	}
	answer, err := socket.CallJSON[Answer](ctx, socket.Peer{Socket: path, Name: "process", Timeout: timeout, MaxBytes: maxBodyBytes}, request)
	if refused, ok := errors.AsType[*socket.RefusedError](err); ok {
		return "", fmt.Errorf("%w: %s", ErrRefused, bytes.TrimSpace(refused.Body))
	}
	return answer.Level, err
}
