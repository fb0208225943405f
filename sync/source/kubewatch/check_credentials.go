package kubewatch

import "headgate/api/vipclient"

// CheckCredentials returns the credentials that the VIP process uses for health checks of the Kubernetes API servers. They come from
// the newest connection to the cluster. The result is empty if the kubeconfig cannot verify individual API servers, because it has no
// CA or points to a proxy. Credentials from an exec plugin are left out.
func (s *Source) CheckCredentials() vipclient.ClusterCredentials {
	sessions := s.sessions()
	if len(sessions) == 0 {
		return vipclient.ClusterCredentials{}
	}
	// A session is one connection to the cluster. Take the client configuration of the newest one.
	config := sessions[len(sessions)-1].restConfig
	token, err := bearerToken(config)
	if err != nil || !canFailOver(config) { // canFailOver is false without a CA, or with a proxy
		return vipclient.ClusterCredentials{}
	}
	return vipclient.ClusterCredentials{
		// ServerName is "kubernetes.default.svc", the name for which each API server's certificate is verified.
		CA: string(config.CAData), ServerName: ServerName, Token: token, Certificate: string(config.CertData), Key: string(config.KeyData),
	}
}
