package vipd

import (
	"context"
	"errors"
	"net/http"

	"headgate/api/vipclient"
	"headgate/internal/socket"
	"headgate/internal/wakeup"
)

// ErrStartOver is returned by Run if the process was started without virtual IPs, and the configuration has gained some since. The caller
// must then create a new Process. That does not disturb traffic: there are no addresses to hand over, and the IP routes and forwarding
// rules stay in the kernel.
var ErrStartOver = errors.New("the configuration has addresses to share now")

// serveStartOver handles the request that the daemon sends when the first address pool has been configured. It rereads the
// configuration file, and if that now has virtual IPs (UsesVIPs), it makes awaitStartOver return ErrStartOver.
func (p *Process) serveStartOver(w http.ResponseWriter, _ *http.Request) {
	alreadyManagesVIPs := p.speaker != nil // The speaker announces the virtual IPs, and exists only if there are any.
	newConfig, err := p.Reread()
	if alreadyManagesVIPs || err != nil || !newConfig.UsesVIPs() {
		socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: "the VIP process shares addresses already, or its configuration has none"})
		return
	}
	socket.WriteJSON(w, http.StatusOK, vipclient.Done{Message: "the VIP process starts over"})
	wakeup.Send(p.firstVIPConfigured)
}

// awaitStartOver is one of the goroutines of Run. It ends Run with ErrStartOver once serveStartOver has accepted a request.
func (p *Process) awaitStartOver(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-p.firstVIPConfigured:
		return ErrStartOver
	}
}
