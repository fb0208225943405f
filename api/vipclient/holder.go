package vipclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"

	"headgate/internal/socket"
)

// HolderPath is the URL path at which the local VIP process (headgate-vip) accepts a request for the holder of a virtual IP address.
// The holder is the edge host that currently has that address.
const HolderPath = "/v1/holder"

// HolderRequest is the body of a request to HolderPath.
type HolderRequest struct {
	VIP     netip.Addr `json:"vip"`
	Payload []byte     `json:"question"`
}

// RelayResponse is the response to a request that the VIP process has passed to another host.
type RelayResponse struct {
	Host    string `json:"host,omitempty"`
	Payload []byte `json:"answer,omitempty"`
	Error   string `json:"error,omitempty"`
}

// CallHolder sends a request to the daemon of the host that holds a VIP, and returns that host's name and response. The response is nil if
// this host is the holder itself. host is empty if no holder is known.
func CallHolder(ctx context.Context, p Paths, vip netip.Addr, request []byte) (host string, response []byte, err error) {
	reply, err := relay(ctx, p, HolderPath, HolderRequest{vip, request})
	return reply.Host, reply.Payload, err
}

func relay(ctx context.Context, p Paths, path string, request any) (reply RelayResponse, err error) {
	body, err := json.Marshal(request)
	if err != nil {
		return reply, fmt.Errorf("encode the request: %w", err)
	}
	reply, err = socket.CallJSON[RelayResponse](ctx, p.process(), socket.Request{Method: http.MethodPost, Path: path, Body: body})
	switch {
	case errors.Is(err, socket.ErrUnreachable) && !errors.Is(err, socket.ErrUndecodable):
		return reply, errors.New("the VIP process does not answer: systemctl start headgate-vip")
	case err != nil:
		return RelayResponse{}, err
	case reply.Error != "":
		return RelayResponse{Host: reply.Host, Error: reply.Error}, errors.New(reply.Error)
	}
	return reply, nil
}
