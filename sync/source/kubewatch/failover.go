package kubewatch

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

const (
	probeTimeout = 2 * time.Second
	// searchPause is the delay between rounds of probes, which limits the load while no API server works.
	searchPause = 3 * time.Second
)

// failoverRequest asks Run to replace a session whose API server has failed. Behind a TCP balancer, the new server has the same address.
type failoverRequest struct {
	from *session
	to   netip.AddrPort // the new server. Throughout this file, the zero address means the server in the kubeconfig.
}

func (s *Source) searchServers(ctx context.Context, failovers chan<- failoverRequest) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.serverFailed:
		}
		sessions := s.sessions()
		if len(sessions) == 0 {
			continue
		}
		newest := sessions[len(sessions)-1]
		if !newest.isFailing() || newest.health.waitsForPlugin() { // A probe would wait for the same plugin.
			continue
		}
		if server, found := s.findReplacement(ctx, newest); found {
			select {
			case failovers <- failoverRequest{from: newest, to: server}:
			case <-ctx.Done():
			}
		}
		select {
		case <-time.After(searchPause):
		case <-ctx.Done():
		}
	}
}

func (s *session) isFailing() bool { return s.health.currentHealth().LastError != "" }

func (s *Source) findReplacement(ctx context.Context, failing *session) (server netip.AddrPort, found bool) {
	var kubeconfigServer netip.AddrPort
	serverInUse := failing.failoverServer // equals kubeconfigServer unless there has been a failover
	// Probe the server in use too, and prefer it, so that one lost packet does not make us read the whole cluster again.
	byPreference := slices.Concat([]netip.AddrPort{serverInUse, kubeconfigServer}, s.servers.failoverServers(failing.kubeconfig.config))
	server, err := firstReady(ctx, failing.kubeconfig.config, byPreference, s.log)
	// A rebuilt cluster appears at the kubeconfig's address, even if the old one was last read elsewhere. The other servers may have
	// left the cluster long ago, so their certificates say nothing about it.
	s.kubeconfigServerHasUnknownCA.Store(isUnknownCA(err))
	if err != nil || server != serverInUse {
		return server, err == nil
	}
	// A new connection to the same address works. If the session's own still does not, it has stalled, or leads to another server.
	return server, checkReady(ctx, failing.client.Discovery().RESTClient()) != nil
}

// failOver reports whether it has started a session.
func (s *Source) failOver(ctx context.Context, request failoverRequest) bool {
	if sessions := s.sessions(); len(sessions) == 0 || sessions[len(sessions)-1] != request.from || !request.from.isFailing() {
		return false // The session was replaced or has recovered since the search.
	}
	s.log.Warn("the API server cannot be used: switching to another one",
		"apiServer", request.from.restConfig.Host, "next", configForServer(request.from.kubeconfig.config, request.to).Host)
	s.mu.Lock()
	s.plannedRelist = false
	s.mu.Unlock()
	if err := s.startCandidate(ctx, request.from.kubeconfig, request.to); err != nil {
		s.setKubeconfigError(err.Error())
	}
	return true
}

// firstReady probes all servers in parallel, and returns the first in list order that is ready and accepts our credentials. If none
// does, the error is that of the kubeconfig's server, which must be in the list.
func firstReady(ctx context.Context, config *rest.Config, servers []netip.AddrPort, log *slog.Logger) (netip.AddrPort, error) {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var distinct []netip.AddrPort
	results := map[netip.AddrPort]chan error{}
	for _, server := range servers {
		if results[server] == nil {
			result := make(chan error, 1) // buffered, because nobody reads it if an earlier server is ready
			results[server] = result
			distinct = append(distinct, server)
			probes.Go(func() { result <- probeServer(ctx, configForServer(config, server)) })
		}
	}
	var kubeconfigServerErr error
	for _, server := range distinct {
		err := <-results[server]
		if err == nil {
			return server, nil
		}
		if !server.IsValid() {
			kubeconfigServerErr = err
		}
		log.Debug("an API server fails its probe", "apiServer", configForServer(config, server).Host, "err", err)
	}
	return netip.AddrPort{}, kubeconfigServerErr
}

// probeServer asks for /readyz over a new connection, which is closed when ctx ends. The TLS handshake verifies the server before the
// token or the client certificate is sent.
func probeServer(ctx context.Context, config *rest.Config) error {
	// Dial with the probe's ctx, and close the connection when ctx ends. net/http lets a dial outlive its request, so a silent server would
	// otherwise keep the connection open after the probe.
	config.Dial = func(_ context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err == nil {
			context.AfterFunc(ctx, func() { _ = conn.Close() })
		}
		return conn, err
	}
	httpClient, err := newHTTPClient(config)
	if err != nil {
		return err
	}
	client, err := kubernetes.NewForConfigAndClient(config, httpClient)
	if err != nil {
		return err
	}
	return checkReady(ctx, client.Discovery().RESTClient())
}

// WorkingServer provides failover for commands that connect only once. restConfig is the loaded kubeconfig. The result normally names
// the same API server. If that server is down and a server from config.ServersFile works, the result names the working server.
func WorkingServer(ctx context.Context, config Config, restConfig *rest.Config) *rest.Config {
	log := slog.New(slog.DiscardHandler)
	others := loadServers(config, log).failoverServers(restConfig)
	if len(others) == 0 {
		return restConfig
	}
	var kubeconfigServer netip.AddrPort
	candidates := slices.Concat([]netip.AddrPort{kubeconfigServer}, others)
	server, _ := firstReady(ctx, restConfig, candidates, log) // if none is ready, the result is kubeconfigServer
	return configForServer(restConfig, server)
}
