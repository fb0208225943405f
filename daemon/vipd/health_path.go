package vipd

import (
	"context"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"headgate/internal/tick"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
	"headgate/vip/fitness"
)

const (
	// answerLifetime lets the proxy's answer outlast a restart of this process, but not its death.
	answerLifetime = 15 * time.Second
	// askTimeout allows for a lost SYN on a long link. It must stay well below fitness.SettleTime, because it delays this host's own answer.
	askTimeout = 3 * time.Second
	// maxAnswerBytes exceeds the longest name of a grade.
	maxAnswerBytes = 16
)

// answerHealthPath sets what the proxy answers at /.headgate/health. The daemon cannot do that, because it is stopped during the
// maintenance for which a host is drained.
func (p *Process) answerHealthPath(ctx context.Context) error {
	proxy := luapush.New(luapush.Config{Socket: assemble.PathsOf(p.config).ControlSocket, Timeout: time.Second})
	defer proxy.Close()
	check := fitness.HealthCheck{OtherHosts: p.expectedMembers()}
	var (
		previous fitness.Answer
		urls     []string
		readAt   time.Time
	)
	askOthers := func() []fitness.Answer {
		if time.Since(readAt) > time.Minute {
			urls, readAt = p.healthPathsOfOthers(), time.Now()
		}
		return fetchAnswers(ctx, urls)
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(time.Second):
		}
		answer := check.Decide(time.Now(), p.speaker.Status(), askOthers)
		// The call is repeated, because a restarted proxy has forgotten it. After an error, the last answer expires.
		if answer != "" || previous != "" {
			_ = proxy.SetHealthAnswer(ctx, string(answer), answerLifetime)
		}
		previous = answer
	}
}

// healthPathsOfOthers reads the configuration again, because publish.hosts can change without a restart of this process.
// It assumes that all hosts have the same port for HTTP.
func (p *Process) healthPathsOfOthers() (urls []string) {
	c, err := p.Reread()
	if err != nil || len(c.Listeners.HTTP) == 0 {
		return nil
	}
	port := strconv.Itoa(int(c.Listeners.HTTP[0].Port()))
	for _, entry := range c.Publish.HostAddresses() {
		if entry.Host != p.host {
			urls = append(urls, "http://"+net.JoinHostPort(entry.Address, port)+"/.headgate/health")
		}
	}
	return urls
}

func fetchAnswers(ctx context.Context, urls []string) []fitness.Answer {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answers := make([]fitness.Answer, len(urls))
	var requests sync.WaitGroup
	for i, url := range urls {
		requests.Go(func() { answers[i] = fetchAnswer(ctx, url) })
	}
	requests.Wait()
	return answers
}

// fetchAnswer returns "" unless the status is 200. A bare transport uses no HTTP proxy, and follows no redirect.
func fetchAnswer(ctx context.Context, url string) fitness.Answer {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return ""
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxAnswerBytes))
	if err != nil || response.StatusCode != http.StatusOK {
		return ""
	}
	return fitness.Answer(body)
}
