package setup

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"net/url"
	"path/filepath"

	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"

	"headgate/internal/boundedfile"
	"headgate/internal/textfile"
	"headgate/sync/source/kubewatch"
)

// ClusterAccess holds the options --api-server, --token-file and --ca, with which a user who has no kubeconfig connects headgate to a
// Kubernetes cluster.
type ClusterAccess struct {
	Server string
	// TokenFile is the path of a ServiceAccount token, which may be renewed in place. CA is the path of the PEM file with the CA
	// certificate that verifies the API server.
	TokenFile, CA string
}

func (a ClusterAccess) Kubeconfig() ([]byte, error) {
	serverURL, err := url.Parse(a.Server)
	if err != nil || !isValidAPIServerURL(serverURL) {
		return nil, fmt.Errorf("--api-server %q: write the URL of the API server, such as https://10.0.0.1:6443", redactPassword(a.Server))
	}
	const maxBytes = 4 << 20
	ca, err := boundedfile.Read(a.CA, maxBytes)
	if err != nil {
		return nil, fmt.Errorf("--ca: %w", err)
	}
	ca, err = textfile.PEM(ca)
	if err != nil {
		return nil, fmt.Errorf("--ca: %s: %w", a.CA, err)
	}
	if !x509.NewCertPool().AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("--ca: %s holds no certificate in PEM: write the file with the CA of the cluster", a.CA)
	}
	token, err := boundedfile.Read(a.TokenFile, maxBytes)
	if err != nil {
		return nil, fmt.Errorf("--token-file: %w", err)
	}
	if len(bytes.TrimSpace(token)) == 0 {
		return nil, fmt.Errorf("--token-file: %s is empty: write the token of the ServiceAccount into it", a.TokenFile)
	}
	path, err := filepath.Abs(a.TokenFile)
	if err != nil {
		return nil, fmt.Errorf("--token-file: %w", err)
	}
	return encodeKubeconfig(&api.Config{
		Clusters:       map[string]*api.Cluster{kubeconfigEntryName: {Server: serverURL.String(), CertificateAuthorityData: ca}},
		AuthInfos:      map[string]*api.AuthInfo{kubeconfigEntryName: {TokenFile: path}},
		Contexts:       map[string]*api.Context{kubeconfigEntryName: {Cluster: kubeconfigEntryName, AuthInfo: kubeconfigEntryName}},
		CurrentContext: kubeconfigEntryName,
	})
}

func isValidAPIServerURL(u *url.URL) bool {
	hasExtraParts := u.User != nil || u.RawQuery != "" || u.Fragment != ""
	return u.Scheme == "https" && u.Host != "" && !hasExtraParts
}

func redactPassword(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return "…"
	}
	return u.Redacted()
}

const kubeconfigEntryName = "headgate"

// ReadPortableKubeconfig returns a kubeconfig that works in any folder: certificates and keys are embedded, and the paths of token files
// and plug-ins are absolute.
func ReadPortableKubeconfig(path string) ([]byte, error) {
	c, err := kubewatch.ReadKubeconfig(path)
	if err != nil {
		return nil, fmt.Errorf("--kubeconfig: %w", err)
	}
	if c.CurrentContext == "" || c.Contexts[c.CurrentContext] == nil {
		return nil, fmt.Errorf("--kubeconfig: %s has no current-context: choose one with kubectl config use-context", path)
	}
	if err := api.MinifyConfig(c); err != nil {
		return nil, fmt.Errorf("--kubeconfig: %s: %w", path, err)
	}
	if err := api.FlattenConfig(c); err != nil {
		return nil, fmt.Errorf("--kubeconfig: %s: %w", path, err)
	}
	return encodeKubeconfig(c)
}

func encodeKubeconfig(c *api.Config) ([]byte, error) {
	text, err := clientcmd.Write(*c)
	if err != nil {
		return nil, fmt.Errorf("write the kubeconfig: %w", err)
	}
	return text, nil
}
