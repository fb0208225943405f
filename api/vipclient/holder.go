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

// HolderPath is where AskHolder posts.
const HolderPath = "/v1/holder"

// HolderQuestion is the body of a request to HolderPath.
type HolderQuestion struct {
	VIP      netip.Addr `json:"vip"`
	Question []byte     `json:"question"`
}

// HolderAnswer is the answer to a HolderQuestion.
type HolderAnswer struct {
	Host   string `json:"host,omitempty"`
	Answer []byte `json:"answer,omitempty"`
	Error  string `json:"error,omitempty"`
}

// AskHolder has the VIP process pass a question of sync/status/programmed to the daemon of the host that holds a VIP. The answer is nil if
// that is this host. The host is "" if no holder is known.
func AskHolder(ctx context.Context, p Paths, vip netip.Addr, question []byte) (host string, answer []byte, err error) {
	a, err := relay(ctx, p, HolderPath, HolderQuestion{vip, question})
	return a.Host, a.Answer, err
}

// relay has the VIP process pass a question on.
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
