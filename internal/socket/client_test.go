package socket

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestErrorsOfAPeer(t *testing.T) {
	peer := VIPProcess(newSocketPaths(t).socket, time.Minute)
	_, err := peer.Call(t.Context(), Request{Path: "/"})
	if !errors.Is(err, ErrUnreachable) || !errors.Is(err, fs.ErrNotExist) || !strings.HasSuffix(err.Error(), peer.NotRunning) {
		t.Errorf("without a socket: %v", err)
	}
	if got := ForStatus(err).Error(); got != "the VIP process is not running: systemctl start headgate-vip" {
		t.Errorf("without a socket, the status says: %s", got)
	}

	listener, err := net.Listen("unix", peer.Socket)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/busy", func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "busy", http.StatusConflict) })
	mux.HandleFunc("/empty", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("/cut", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "9") })
	go func() { _ = Serve(t.Context(), listener, mux) }()
	for path, want := range map[string]struct {
		text               string
		unreachable, older bool
	}{
		"/busy":  {text: "the VIP process answers 409: busy"},
		"/new":   {text: "the VIP process is of an older release: systemctl restart headgate-vip", older: true},
		"/empty": {text: "the response is not from headgate", unreachable: true},
		"/cut":   {text: "unexpected EOF", unreachable: true},
	} {
		_, err := CallJSON[int](t.Context(), peer, Request{Path: path})
		hasRightKind := errors.Is(err, ErrUnreachable) == want.unreachable && errors.Is(err, ErrOlderRelease) == want.older
		if !hasRightKind || !strings.Contains(fmt.Sprint(err), want.text) {
			t.Errorf("%s: got %v, want %+v", path, err, want)
		}
	}
}

func TestErrorOfAPausedPeer(t *testing.T) {
	peer := VIPProcess(newSocketPaths(t).socket, 20*time.Millisecond)
	// As for a paused process, the kernel queues the connection and nobody accepts it.
	listener, err := net.Listen("unix", peer.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()

	_, err = peer.Call(t.Context(), Request{Path: "/"})
	want := "no VIP process answers on " + peer.Socket + ": the request timed out; the process may be paused or overloaded"
	if !errors.Is(err, ErrUnreachable) || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}
