package admin

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"time"
)

const (
	// The bounds of one wait: long enough for an idle worker to report, and below the timeout of a call.
	shortestWait, longestWait = 2 * time.Second, 5 * time.Second
	awaitInterval             = 200 * time.Millisecond
)

// Await asks the daemon, across its restarts, until the newest state is in force on the whole host and nothing is degraded, or
// until maxWait has run out. It returns the last answer, with version as its BinaryVersion. Errors are those of Ask.
func Await(ctx context.Context, runtimeDir, version string, maxWait time.Duration) (Status, error) {
	deadline := time.Now().Add(maxWait)
	for {
		s, err := askStatus(ctx, runtimeDir, "/v1/status?wait="+max(time.Until(deadline), shortestWait).String())
		s.BinaryVersion = version
		if err == nil && len(s.Degraded()) == 0 || !time.Now().Before(deadline) || forbidden(runtimeDir) {
			return s, err
		}
		select {
		case <-ctx.Done():
			return s, err
		case <-time.After(awaitInterval):
		}
	}
}

// forbidden reports that this user has no access to the socket, which no waiting changes.
func forbidden(runtimeDir string) bool {
	_, err := os.Stat(SocketPath(runtimeDir))
	return errors.Is(err, fs.ErrPermission)
}

func (a Answers) serveStatus(w http.ResponseWriter, r *http.Request) {
	if !r.URL.Query().Has("wait") || a.Await == nil {
		writeJSON(w, a.Status().Normal())
		return
	}
	wait, err := time.ParseDuration(r.URL.Query().Get("wait"))
	if err != nil {
		http.Error(w, "wait: write a duration, such as 5s", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), min(wait, longestWait))
	defer cancel()
	writeJSON(w, a.Await(ctx).Normal())
}
