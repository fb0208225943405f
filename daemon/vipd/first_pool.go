package vipd

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"headgate/api/vipclient"
	"headgate/internal/socket"
	"headgate/internal/wakeup"
)

// ErrStartOver is in the error of Run if the caller must create a new Process. The IP routes and forwarding rules stay in the kernel.
var ErrStartOver = errors.New("start over")

func (p *Process) serveStartOver(w http.ResponseWriter, _ *http.Request) {
	alreadyManagesVIPs := p.config.UsesVIPs()
	newConfig, err := p.Reread()
	if alreadyManagesVIPs || err != nil || !newConfig.UsesVIPs() {
		socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: "the VIP process already manages VIPs, or its configuration has none"})
		return
	}
	socket.WriteJSON(w, http.StatusOK, vipclient.Done{Message: "the VIP process starts over"})
	wakeup.Send(p.firstVIPConfigured)
}

func (p *Process) awaitStartOver(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-p.firstVIPConfigured:
		return fmt.Errorf("%w: the configuration now has VIPs", ErrStartOver)
	}
}
