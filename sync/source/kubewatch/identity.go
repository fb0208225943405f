package kubewatch

import (
	"context"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/internal/wakeup"
)

const (
	// identityPeriod is the time between two reads of the identity, and identityRetry the time after a read has failed.
	identityPeriod = time.Minute
	identityRetry  = time.Second
	// identityAttempts is how many reads a new session waits for. After that its identity is unknown for now.
	identityAttempts = 3
	// goneAfter is how long the previous cluster must be silent before a refused kubeconfig is used after all. A restart of an API
	// server must not send the traffic to another cluster.
	goneAfter = 2 * time.Minute
)

// Reading describes the connection that snapshots come from.
type Reading struct {
	// Cluster is the identity of the cluster: the UID of the Service default/kubernetes. That stays the same with a new CA, a new
	// address or a restored etcd. It is "" if the roles do not allow reading that Service.
	Cluster    string
	Kubeconfig string
	// Began is when the listing began, and InUse when snapshots began to contain its result.
	Began, InUse time.Time
}

// Reading returns the zero value until the cluster has been read completely.
func (s *Source) Reading() Reading {
	s.mu.Lock()
	defer s.mu.Unlock()
	current := s.current.Load()
	if current == nil {
		return Reading{}
	}
	return Reading{Cluster: current.clusterIdentity(), Kubeconfig: current.kubeconfig.path, Began: current.began, InUse: s.swapped}
}

// Reconnect reads everything again over a new connection, because the watches may have stalled. Unlike Relist it counts as a fault of
// the connection, so the loss guard doubts a list that is suddenly empty. It does not interrupt a listing that has just begun.
func (s *Source) Reconnect() {
	if all := s.sessions(); len(all) == 1 && s.current.Load() != nil || len(all) == 2 && time.Since(all[1].began) > slowSync {
		all[0].ask(reconnect)
	}
}

// ConfirmKubeconfig allows the kubeconfig that is on disk now to name another cluster. `headgate reload` calls it.
func (s *Source) ConfirmKubeconfig() {
	s.mu.Lock()
	path := s.path
	s.mu.Unlock()
	if file, err := loadKubeconfig(Config{Kubeconfig: path}); err == nil { // Run reports a file that cannot be used
		s.confirmed.Store(&file.identity)
		wakeup.Send(s.redirected)
	}
}

func (s *Source) isConfirmed(file loaded) bool {
	confirmed := s.confirmed.Load()
	return confirmed != nil && *confirmed == file.identity
}

// refuseOtherCluster drops a complete candidate if a replaced kubeconfig has led it to another cluster, while the previous cluster
// still responds. It reports whether it did.
func (s *Source) refuseOtherCluster(ctx context.Context) bool {
	all := s.sessions()
	if len(all) < 2 {
		return false
	}
	current, fresh := all[0], all[1]
	replaced := fresh.kubeconfig.path == current.kubeconfig.path && fresh.kubeconfig.identity != current.kubeconfig.identity
	if !replaced || s.isConfirmed(fresh.kubeconfig) || !fresh.readsOtherClusterThan(current) || !current.health.condition().Healthy {
		return false
	}
	if current.readIdentity(ctx) && !fresh.readsOtherClusterThan(current) {
		return false // the Service was created again since the last read
	}
	s.otherCluster = fresh.kubeconfig.identity
	s.mu.Lock()
	s.candidate = nil
	s.mu.Unlock()
	fresh.stop()
	s.memo.keep(current.tables.has)
	return true
}

// usable returns the kubeconfig to connect with. That is the previous one while the file names another cluster, and why says so.
func (s *Source) usable(file loaded) (use loaded, why string) {
	current := s.current.Load()
	if current == nil || file.identity != s.otherCluster || s.isConfirmed(file) {
		return file, ""
	}
	if h := current.health.condition(); !h.Healthy && time.Since(h.Since) >= goneAfter {
		return file, ""
	}
	return current.kubeconfig, fmt.Sprintf("%s now names another cluster: restore the file, or run `headgate reload` to use it", file.path)
}

func (s *session) clusterIdentity() string {
	if identity := s.identity.Load(); identity != nil {
		return *identity
	}
	return ""
}

func (s *session) readsOtherClusterThan(other *session) bool {
	ours, theirs := s.clusterIdentity(), other.clusterIdentity()
	return ours != "" && theirs != "" && ours != theirs
}

// followIdentity reads the identity until ctx ends. It calls settled when the session need not wait for it any more.
func (s *session) followIdentity(ctx context.Context, settled func()) {
	for attempt := 1; ; attempt++ {
		pause := identityRetry
		if s.readIdentity(ctx) || attempt >= identityAttempts {
			pause = identityPeriod
			settled()
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// readIdentity reports whether the API server has given a definite response. It lists by name, because the roles allow no get.
func (s *session) readIdentity(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, optionalRequest{}, true), pollTimeout)
	defer cancel()
	const name = "kubernetes"
	list, err := s.client.CoreV1().Services(metav1.NamespaceDefault).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + name})
	if err != nil {
		return apierrors.IsForbidden(err) || apierrors.IsNotFound(err)
	}
	for _, service := range list.Items {
		if service.Name == name {
			s.identity.Store(new(string(service.UID)))
		}
	}
	return true
}
