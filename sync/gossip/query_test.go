package gossip

import (
	"errors"
	"strings"
	"testing"

	"headgate/test/netns"
)

func TestQueries(t *testing.T) {
	s := NewSecret()
	a := start(t, host{"a", s, nil})
	b := start(t, host{"b", s, nil}, a)
	b.HandleQueries(func(question []byte) ([]byte, error) { return append(question, '!'), nil })
	netns.Eventually(t, patience, "an answer", func() bool {
		answer, err := a.Query(t.Context(), "b", []byte("here"))
		return err == nil && string(answer) == "here!"
	})
	// The first release answers so.
	b.HandleQueries(func([]byte) ([]byte, error) { return nil, errors.New(`this version does not know "query"`) })
	netns.Eventually(t, patience, "advice to upgrade", func() bool {
		_, err := a.Query(t.Context(), "b", nil)
		return err != nil && strings.Contains(err.Error(), "older release")
	})
}
