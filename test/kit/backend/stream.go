package backend

import (
	"io"
	"net/http"
)

// SilentStream returns a handler that behaves like a watch or a followed log. It sends the response headers and firstChunk at once,
// without a Content-Length. Then it stays silent until the channel end is closed, and finishes the response with lastChunk.
func SilentStream(firstChunk, lastChunk string, end <-chan struct{}) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		_, _ = io.WriteString(w, firstChunk) // writes fail only if the client has left
		_ = http.NewResponseController(w).Flush()
		select {
		case <-end:
			_, _ = io.WriteString(w, lastChunk)
		case <-r.Context().Done():
		}
	}
}
