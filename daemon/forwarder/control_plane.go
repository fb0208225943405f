package forwarder

import (
	"context"
	"encoding/json"
	"net/http"

	"headgate/api/vipclient"
)

// maxCredentialBytes leaves room for a large bundle of CAs.
const maxCredentialBytes = 1 << 20

func (s *Services) applyControlPlane(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	updated := s.controlPlane.AddTo(*s.desired)
	s.desired = &updated
	s.reconcile(ctx)
}

func (s *Services) ServeCredentials(w http.ResponseWriter, r *http.Request) {
	if s.controlPlane == nil {
		http.Error(w, "the VIP process was started without vip.controlPlane", http.StatusConflict)
		return
	}
	var credentials vipclient.ClusterCredentials
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxCredentialBytes)).Decode(&credentials) != nil {
		// Do not include the decoder's error, because it could quote the credentials.
		http.Error(w, "the credentials are not valid JSON", http.StatusBadRequest)
		return
	}
	s.controlPlane.SetCredentials(credentials)
	w.WriteHeader(http.StatusNoContent)
}

func (s *Services) ControlPlaneStatus() []vipclient.ControlPlaneEndpoint {
	if s == nil || s.controlPlane == nil {
		return nil
	}
	return s.controlPlane.Status()
}
