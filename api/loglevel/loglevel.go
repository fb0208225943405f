// Package loglevel shows and sets the log level of a running process. The daemon has operations in its API for that. The VIP process
// serves Handler, and Ask is the client of that.
package loglevel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"headgate/config"
	"headgate/internal/socket"
)

// Path is where Handler is mounted.
const Path = "/v1/log-level"

// Answer is what the process says: the level that is in force.
type Answer struct {
	Level config.LogLevel `json:"level"`
}

// Parse reads a level. The error says what to write.
func Parse(text string) (config.LogLevel, error) {
	switch l := config.LogLevel(text); l {
	case config.Debug, config.Info, config.Warn, config.Error:
		return l, nil
	}
	return "", fmt.Errorf("%q is not a log level: write debug, info, warn or error", text)
}

// Of is the slog.Level of a level that Parse or the configuration gave; info for any other.
func Of(l config.LogLevel) slog.Level {
	switch l {
	case config.Debug:
		return slog.LevelDebug
	case config.Warn:
		return slog.LevelWarn
	case config.Error:
		return slog.LevelError
	case config.Info:
	}
	return slog.LevelInfo
}

// name is the level that is written for l: those of slog between ours count as the less severe one.
func name(l slog.Level) config.LogLevel {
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

// maxBody bounds an Answer that is sent.
const maxBody = 256

// Handler answers GET with the current level, and sets it on a PUT of an Answer. It has no authentication, so mount it only where
// administrators alone can reach it.
func Handler(level *slog.LevelVar, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet:
		case http.MethodPut:
			var wanted Answer
			if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody)).Decode(&wanted); err != nil {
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
		_ = json.NewEncoder(w).Encode(Current(level)) // a client that left needs no answer
	})
}

// Current names the level in force.
func Current(level *slog.LevelVar) Answer { return Answer{name(level.Level())} }

// Set reports the change at both levels, so that a log that falls silent says why.
func Set(level *slog.LevelVar, l config.LogLevel, log *slog.Logger) {
	before := name(level.Level())
	if before == l {
		return
	}
	log.Warn("the log level is set at run time", "from", before, "to", l)
	level.Set(Of(l))
}

// ErrUnreachable reports that no process answers on the socket, or that the caller may not ask it.
var ErrUnreachable = errors.New("no process answers")

// ErrRefused reports that a process answered, and did not do what it was asked for.
var ErrRefused = errors.New("not done")

const timeout = 5 * time.Second

// Ask asks the process on the unix socket for its level, and sets it first unless wanted is "".
func Ask(ctx context.Context, path string, wanted config.LogLevel) (config.LogLevel, error) {
	method := http.MethodGet
	body := ""
	if wanted != "" {
		method = http.MethodPut
		body = `{"level":"` + string(wanted) + `"}`
	}
	status, text, err := socket.Ask(ctx, socket.Question{Socket: path, Method: method, Path: Path, Body: strings.NewReader(body), Timeout: timeout, Most: maxBody})
	var a Answer
	switch {
	case err != nil:
		return "", fmt.Errorf("%w on %s: %s", ErrUnreachable, path, socket.Reason(err, "it does not run, or it has another runtimeDir (give --config or --runtime-dir)"))
	case status == http.StatusNotFound:
		return "", fmt.Errorf("%w: the process is of a version whose level is fixed; restart it with this one", ErrRefused)
	case status != http.StatusOK:
		return "", fmt.Errorf("%w: %s", ErrRefused, strings.TrimSpace(string(text)))
	}
	if err := json.Unmarshal(text, &a); err != nil {
		return "", fmt.Errorf("%w on %s: no answer of ours: %w", ErrUnreachable, path, err)
	}
	return a.Level, nil
}
