package gossip

import (
	"strings"
	"testing"

	"headgate/test/kit/netns"
)

// The handler of b supports TopicVIPHolder, but not TopicConnectivityTest.
func TestQueries(t *testing.T) {
	secret := NewSecret()
	a := startHost(t, hostSpec{name: "a", secret: secret})
	b := startHost(t, hostSpec{name: "b", secret: secret}, a) // b joins a in the background, so the queries below need retries
	b.HandleQueries(func(topic Topic, question []byte) ([]byte, error) {
		if topic != TopicVIPHolder {
			return nil, ErrOlderRelease
		}
		return append(question, '!'), nil
	})
	netns.Eventually(t, waitTimeout, "an answer", func() bool {
		response, err := a.Query(t.Context(), "b", TopicVIPHolder, []byte("here"))
		return err == nil && string(response) == "here!"
	})
	netns.Eventually(t, waitTimeout, "advice to upgrade", func() bool {
		_, err := a.Query(t.Context(), "b", TopicConnectivityTest, nil)
		return err != nil && strings.Contains(err.Error(), "older release")
	})
}
