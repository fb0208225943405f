package kubewatch

import (
	"time"

	"headgate/internal/wakeup"
)

// plannedTakeover is how long a cluster that UseKubeconfig has named may take to be read before Health reports the delay.
const plannedTakeover = 2 * time.Minute

// UseKubeconfig makes the source read the cluster of another kubeconfig, whose path must be absolute. Snapshots come from the previous
// cluster until the new one has been read completely. Snapshot.Kubeconfig tells the two apart.
func (s *Source) UseKubeconfig(path string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.path != path {
		s.path = path
		wakeup.Send(s.redirected)
	}
}

// Kubeconfig returns the path of the kubeconfig that snapshots come from, and the server URL in it. Before the first complete snapshot,
// it returns the path that is being tried, and no URL.
func (s *Source) Kubeconfig() (path, server string) {
	if current := s.current.Load(); current != nil {
		return current.kubeconfig.path, current.host
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.path, ""
}

// followPath applies UseKubeconfig on Run's goroutine. It stops the candidate of the previous path, which must not take over any more.
func (s *Source) followPath() (changed bool) {
	s.mu.Lock()
	if s.config.Kubeconfig == s.path {
		s.mu.Unlock()
		return false
	}
	s.config.Kubeconfig = s.path
	obsolete := s.candidate
	s.candidate = nil
	s.mu.Unlock()
	s.memo = newMemo()
	if obsolete != nil {
		obsolete.stop()
	}
	return true
}

// takesOverAsPlanned reports whether a candidate was started by UseKubeconfig, and has met no fault. Health stays good during that time,
// because an unhealthy source would lower the host's grade and move its VIPs.
func (s *session) takesOverAsPlanned(current *session) bool {
	h := s.health.condition()
	return s.kubeconfig.path != current.kubeconfig.path && h.LastError == "" && len(h.Forbidden) == 0 && time.Since(s.began) < plannedTakeover
}

// VetWith sets a check for every version of the kubeconfig, which gets the file's absolute path and its server URL. A refused file counts
// as unusable, so the previous connection stays. Call VetWith before Run.
func (s *Source) VetWith(vet func(path, server string) error) { s.vet = vet }
