package home

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"headgate/group"
	"headgate/group/gossip"
)

const (
	// topic is the channel on which gateway hosts replicate the handover. When another Kubernetes cluster becomes the home, which defines
	// the routes, the handover holds the IP addresses and cookie keys that its objects inherit. It is replicated separately from the
	// traffic shares, because it can exceed one message, and because it is still needed when only one cluster is left.
	topic gossip.Topic = "home"

	askTimeout       = 5 * time.Second
	maxHandoverBytes = 16 << 20
)

// hostRequest is a message to another host. In both requests and responses, Number is the version of the sender's handover. A host
// that sees a higher Number than its own fetches that handover.
type question struct {
	Number uint64 `json:"number"`
	// Offset asks for the chunk of the handover's JSON that starts there. The chunk is the body of the response.
	Offset *int `json:"offset,omitempty"`
	// Candidate asks whether the host could use this cluster as its home. If it could not, the response is an error.
	Candidate string `json:"candidate,omitempty"`
}

type answer struct {
	Number uint64 `json:"number"`
	// Home is the cluster whose routes the host's proxy has.
	Home string `json:"home,omitempty"`
	// Size and Digest describe the whole JSON. They are only set if a chunk was requested.
	Size   int    `json:"size,omitempty"`
	Digest string `json:"digest,omitempty"`
}

func digestOf(text []byte) string { return fmt.Sprintf("%x", sha256.Sum256(text)) }

func (k *Keeper) answer(ctx context.Context, asked group.Message[question]) group.Message[answer] {
	q := asked.Head
	current := k.layer.current.Load()
	if q.Number > current.Number {
		k.behind.Store(true)
		k.wakeUp()
	}
	out := group.Message[answer]{Head: answer{Number: current.Number, Home: k.servedHome()}}
	if q.Candidate != "" {
		if err := k.checkCandidate(ctx, q.Candidate); err != nil {
			out.Error = err.Error()
		}
	}
	if q.Offset != nil {
		text, _ := json.Marshal(current) // cannot fail for this type
		out.Head.Size = len(text)
		out.Head.Digest = digestOf(text)
		rest := text[min(max(*q.Offset, 0), len(text)):]
		out.Body = rest[:min(len(rest), group.MaxBodyBytes)]
	}
	return out
}

func (k *Keeper) ask(ctx context.Context, host string, q question) (group.Message[answer], error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	q.Number = k.layer.current.Load().Number
	return group.Ask[answer](ctx, k.channel, host, group.Message[question]{Head: q})
}

// newCall returns a call that sends the request together with the number of this host's handover.
func (k *Keeper) newCall(q question) group.Call[answer] {
	q.Number = k.layer.current.Load().Number
	return group.NewCall[answer](k.channel, q)
}

// callAll sends the request to all other live hosts.
func (k *Keeper) callAll(ctx context.Context, q question) ([]group.Result[answer], error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	results, err := group.CallAll(ctx, k.channel, k.newCall(q))
	if err != nil {
		return nil, unknownHostsError(err)
	}
	return results, nil
}

func unknownHostsError(cause error) error {
	return fmt.Errorf("the other hosts of the group are not known: %w", cause)
}

// syncHandover compares handover numbers with the other hosts, and fetches a newer handover. After an error, this host may still lack it.
func (k *Keeper) exchange(ctx context.Context) error {
	results, err := group.Sync(ctx, k.layer.current, group.SyncProtocol[handover, answer]{
		Channel:         k.channel,
		Announce:        k.newCall(question{}),
		AnnounceTimeout: askTimeout,
		Fetch:           k.fetchNewerHandover,
	})
	if err != nil {
		return unknownHostsError(err)
	}
	for _, result := range results {
		if result.Err != nil && !result.Unsupported() {
			err = errors.Join(err, fmt.Errorf("host %s: %w", result.Host, result.Err))
		}
	}
	return err
}

// fetchNewerHandover downloads another host's handover in chunks. It returns nil if the host's response shows that it has no newer one.
func (k *Keeper) fetchNewerHandover(ctx context.Context, host string, response answer) (*handover, error) {
	if response.Number <= k.layer.current.Load().Number {
		return nil, nil
	}
	var text []byte
	for {
		part, err := k.ask(ctx, host, question{Offset: new(len(text))})
		if err != nil {
			return nil, err
		}
		text = append(text, part.Body...)
		if len(part.Body) > 0 && len(text) < min(part.Head.Size, maxHandoverBytes) {
			continue
		}
		fetched := &handover{}
		if digestOf(text) != part.Head.Digest || json.Unmarshal(text, fetched) != nil {
			return nil, errors.New("the addresses and keys from the previous home changed during their transfer")
		}
		return fetched, nil
	}
}
