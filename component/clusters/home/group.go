package home

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"headgate/group"
	"headgate/group/gossip"
)

const (
	// topic carries the handover between hosts. It is not part of the clusters' record, because it can be larger than one message, and
	// because it stays in use when the configuration lists no clusters any more.
	topic gossip.Topic = "home"

	askTimeout       = 5 * time.Second
	maxHandoverBytes = 16 << 20
)

// question is what one host asks another. A host that sees a higher Number than its own fetches that handover.
type question struct {
	Number uint64 `json:"number"`
	// Offset asks for a part of the handover's JSON, which comes as the body of the answer.
	Offset *int `json:"offset,omitempty"`
	// Candidate asks whether the host could use this cluster as its home. The answer is an error if it could not.
	Candidate string `json:"candidate,omitempty"`
}

type answer struct {
	Number uint64 `json:"number"`
	// Home is the cluster whose routes the host's proxy has.
	Home string `json:"home,omitempty"`
	// Size and Digest describe the whole JSON, if a part was asked for.
	Size   int    `json:"size,omitempty"`
	Digest string `json:"digest,omitempty"`
}

// reply is the outcome of a question to one host.
type reply struct {
	answer
	host string
	err  error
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
		text, _ := json.Marshal(current) // it has only strings, numbers, addresses and bytes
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

// askAll asks the other hosts that are alive, all at the same time.
func (k *Keeper) askAll(ctx context.Context, q question) ([]reply, error) {
	listing, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	hosts, err := k.channel.Members(listing)
	if err != nil {
		return nil, fmt.Errorf("the other hosts of the group are not known: %w", err)
	}
	replies := make([]reply, len(hosts))
	var asking sync.WaitGroup
	for i, host := range hosts {
		asking.Go(func() {
			got, err := k.ask(ctx, host, q)
			replies[i] = reply{got.Head, host, err}
		})
	}
	asking.Wait()
	return replies, nil
}

// exchange tells the other hosts which handover this one has, and fetches a newer one. An error means that this host may still lack it.
func (k *Keeper) exchange(ctx context.Context) error {
	replies, err := k.askAll(ctx, question{})
	for _, r := range replies {
		if r.err == nil && r.Number > k.layer.current.Load().Number {
			r.err = k.fetch(ctx, r.host)
		}
		if r.err != nil && !errors.Is(r.err, gossip.ErrOlderRelease) {
			err = errors.Join(err, fmt.Errorf("host %s: %w", r.host, r.err))
		}
	}
	return err
}

func (k *Keeper) fetch(ctx context.Context, host string) error {
	var text []byte
	for {
		part, err := k.ask(ctx, host, question{Offset: new(len(text))})
		if err != nil {
			return err
		}
		text = append(text, part.Body...)
		if len(part.Body) > 0 && len(text) < min(part.Head.Size, maxHandoverBytes) {
			continue
		}
		fetched := &handover{}
		if digestOf(text) != part.Head.Digest || json.Unmarshal(text, fetched) != nil {
			return errors.New("the addresses and keys from the previous home changed during their transfer")
		}
		k.layer.adopt(fetched)
		return nil
	}
}
