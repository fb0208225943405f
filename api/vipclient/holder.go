package vipclient

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
)

// HolderPath is the URL path at which the local VIP process (headgate-vip) accepts a request for the holder of a virtual IP address.
// The holder is the edge host that currently has that address.
const HolderPath = "/v1/holder"

// HolderRequest is the body of a request to HolderPath. Question is the payload for the holder's daemon.
type HolderQuestion struct {
	VIP      netip.Addr `json:"vip"`
	Question []byte     `json:"question"`
}

// RelayResponse is the response to a request that the VIP process has passed to another host. Answer is the payload from that Host.
type HolderAnswer struct {
	Host   string `json:"host,omitempty"`
	Answer []byte `json:"answer,omitempty"`
	Error  string `json:"error,omitempty"`
}

// CallHolder sends a request to the daemon of the host that holds a VIP, and returns that host's name and response.
// sync/status/programmed uses it to find out whether the holder has applied a Gateway.
// The response is nil if this host is the holder itself. host is empty if no holder is known.
func AskHolder(ctx context.Context, p Paths, vip netip.Addr, question []byte) (host string, answer []byte, err error) {
	a, err := relay(ctx, p, HolderPath, HolderQuestion{vip, question})
	return a.Host, a.Answer, err
}

// relay posts a request to the local VIP process, which passes it to another host, and returns that host's response.
func relay(ctx context.Context, p Paths, path string, question any) (a HolderAnswer, err error) {
	body, err := json.Marshal(question)
	if err != nil {
		return a, fmt.Errorf("encode the question: %w", err)
	}
	code, text, err := call(ctx, p, http.MethodPost, path, bytes.NewReader(body))
	switch {
	case err != nil:
		return a, errors.New("the VIP process does not answer: systemctl start headgate-vip")
	case code != http.StatusOK || json.Unmarshal(text, &a) != nil:
		return HolderAnswer{}, errors.New("the VIP process is of an older release: systemctl restart headgate-vip")
	case a.Error != "":
		return HolderAnswer{Host: a.Host, Error: a.Error}, errors.New(a.Error)
	}
	return a, nil
}
