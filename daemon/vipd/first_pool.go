package vipd

import (
	"context"
	"errors"
	"net/http"

	"headgate/api/vipclient"
	"headgate/internal/socket"
	"headgate/internal/wakeup"
)

// ErrStartOver ends a Run without VIPs once the configuration has some. Such a process has nothing to hand over, and its routes and rules stay
// in the kernel. The caller makes a new Process.
var ErrStartOver = errors.New("the configuration has addresses to share now")

// serveStartOver is called by the daemon when it has been given the first pool.
func (p *Process) serveStartOver(w http.ResponseWriter, _ *http.Request) {
	if next, err := p.Reread(); p.speaker != nil || err != nil || !next.SharesAddresses() {
		socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: "the VIP process shares addresses already, or its configuration has none"})
		return
	}
	socket.WriteJSON(w, http.StatusOK, vipclient.Done{Message: "the VIP process starts over"})
	wakeup.Send(p.startOver)
}

func (p *Process) awaitStartOver(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-p.startOver:
		return ErrStartOver
	}
}
