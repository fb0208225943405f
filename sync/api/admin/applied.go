package admin

import (
	"bytes"
	"context"
	"net/http"
	"net/url"

	"headgate/sync/host/socket"
)

// AskApplied gets the body of the daemon's Answers.Applied: its whole account, or with a pointer that one object. The
// error wraps ErrUnreachable like that of Ask, or ErrRefused with what the daemon says.
func AskApplied(ctx context.Context, runtimeDir, pointer string) ([]byte, error) {
	what := "/v1/applied"
	if pointer != "" {
		what += "?pointer=" + url.QueryEscape(pointer)
	}
	return ask(ctx, runtimeDir, get(what), "compares nothing")
}

// AskEffective sends ConfigMaps to the daemon's Answers.Effective. Errors as those of AskApplied.
func AskEffective(ctx context.Context, runtimeDir string, configMaps []byte) ([]byte, error) {
	return ask(ctx, runtimeDir, socket.Question{Method: http.MethodPost, Path: "/v1/applied", Body: bytes.NewReader(configMaps)}, "reads no ConfigMap")
}

// AskState gets the objects that the daemon wanted last, as luastate.Redacted writes them. Errors as those of AskApplied.
func AskState(ctx context.Context, runtimeDir string) ([]byte, error) {
	return ask(ctx, runtimeDir, get("/v1/applied?state"), "compares nothing")
}

// AskGoroutines gets what the daemon's goroutines do, as text. Errors as those of AskApplied.
func AskGoroutines(ctx context.Context, runtimeDir string) ([]byte, error) {
	return ask(ctx, runtimeDir, get("/debug/pprof/goroutine?debug=2"), "shows no goroutines")
}
