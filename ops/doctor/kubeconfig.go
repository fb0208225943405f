package doctor

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd/api"

	"headgate/component/clusters"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
)

// checkKubeconfig checks the kubeconfig's file permissions and the expiry of its credentials, and then the cluster that it points to.
func (r *checker) checkKubeconfig(ctx context.Context) {
	file := r.Config.Kubeconfig
	if file == "" {
		return
	}
	serversFile := assemble.PathsOf(r.Config).APIServers
	if r.endpointsCluster != "" {
		serversFile = clusters.ServersFile(r.Config.StateDir, r.endpointsCluster)
	}
	clientConfig, err := kubewatch.ClientConfig(kubewatch.Config{
		Kubeconfig: file, Namespaces: r.Config.Namespaces, Secrets: assemble.Secrets(r.Config), Version: r.Version, ServersFile: serversFile,
	})
	if err != nil {
		r.fail("%v", err).fix(r.replaceKubeconfigCommand())
		return
	}
	r.ok("%s can be read: API server %s", file, clientConfig.Host)
	r.checkKubeconfigFiles(file, clientConfig)
	if clientConfig.Insecure {
		r.warn("insecure-skip-tls-verify: anyone on the network path to the API server can read Secrets").
			fix("write certificate-authority-data into " + file)
	}
	r.checkCredentials(clientConfig)
	r.area = "cluster"
	workingConfig := kubewatch.WorkingServer(ctx, kubewatch.Config{ServersFile: serversFile}, clientConfig)
	if workingConfig.Host != clientConfig.Host {
		r.warn("the API server %s cannot be used; headgate uses another one of the cluster, such as %s", clientConfig.Host,
			workingConfig.Host).
			fix("repair that API server or its load balancer (such as vip.controlPlane), or write another one into " + file)
	}
	r.checkCluster(ctx, workingConfig)
}

func (r *checker) checkKubeconfigFiles(file string, clientConfig *rest.Config) {
	referenced := r.filesReferencedBy(file)
	embedsToken := clientConfig.BearerToken != "" && clientConfig.BearerTokenFile == ""
	embedsKey := len(clientConfig.KeyData) > 0 && referenced.key == ""
	kubeconfigIsSecret := embedsToken || embedsKey || clientConfig.Password != ""
	if kubeconfigIsSecret {
		r.checkSecretFile(file, "credentials")
	} else if daemon, ok := r.daemonAccount(); ok {
		r.checkReadable(daemon, file, "the kubeconfig")
	}
	if clientConfig.BearerTokenFile != "" {
		r.checkSecretFile(clientConfig.BearerTokenFile, "the token")
	}
	if referenced.key != "" {
		r.checkSecretFile(referenced.key, "the key of the client certificate")
	}
	daemon, ok := r.daemonAccount()
	if !ok {
		return
	}
	for _, publicFile := range referenced.public {
		r.checkReadable(daemon, publicFile, "which the kubeconfig names")
	}
}

// referencedFiles holds the paths of the key and certificate files that a kubeconfig refers to. Embedded data has no path.
type referencedFiles struct {
	key    string
	public []string // certificates, which are not secret
}

func (r *checker) filesReferencedBy(kubeconfig string) referencedFiles {
	var files referencedFiles
	c, err := kubewatch.ReadKubeconfig(kubeconfig)
	if err != nil {
		return files
	}
	if err := api.MinifyConfig(c); err != nil {
		return files
	}
	for _, u := range c.AuthInfos {
		files.key = u.ClientKey
		files.public = append(files.public, u.ClientCertificate)
	}
	for _, cluster := range c.Clusters {
		files.public = append(files.public, cluster.CertificateAuthority)
	}
	files.public = slices.DeleteFunc(files.public, func(path string) bool { return path == "" })
	return files
}

// checkCredentials never shows any content of a token other than its expiry.
func (r *checker) checkCredentials(clientConfig *rest.Config) {
	hasCredentials := false
	if len(clientConfig.CertData) > 0 {
		hasCredentials = true
		r.checkClientCertificate(clientConfig)
	}
	if clientConfig.BearerToken != "" || clientConfig.BearerTokenFile != "" {
		hasCredentials = true
		token, err := kubewatch.TokenOf(clientConfig)
		switch {
		case err != nil:
			r.fail("the token file cannot be read: %v", err).fix("write a token to " + clientConfig.BearerTokenFile)
			return
		case token.Kind == "": // TokenOf returns the zero value for a token that never expires.
			r.ok("the token has no expiry date")
		default:
			r.reportExpiry(token.Kind, token.Expires, token.Notice)
		}
	}
	switch {
	case clientConfig.ExecProvider != nil || clientConfig.AuthProvider != nil:
		r.ok("the credentials come from a plug-in, which renews them")
	case !hasCredentials && clientConfig.Username == "":
		r.warn("the kubeconfig holds no credentials: the API server sees an anonymous user").fix(r.replaceKubeconfigCommand())
	}
}

func (r *checker) checkClientCertificate(clientConfig *rest.Config) {
	pair, err := tls.X509KeyPair(clientConfig.CertData, clientConfig.KeyData)
	if err != nil {
		r.fail("the client certificate cannot be used: %v", err).fix("put a certificate and its matching key into the kubeconfig")
		return
	}
	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		r.fail("the client certificate cannot be read: %v", err).fix("write another client-certificate-data into " + r.Config.Kubeconfig)
		return
	}
	if now := r.Host.Now(); now.Before(leaf.NotBefore) {
		r.fail("the client certificate is not valid before %s, but this host's clock shows %s", formatTime(leaf.NotBefore), formatTime(now)).
			fix("set the clock of this host (timedatectl set-ntp true)")
		return
	}
	r.reportExpiry("client certificate", leaf.NotAfter, kubewatch.ExpiryNotice)
}

func (r *checker) reportExpiry(credentialName string, expiresAt time.Time, warnWithin time.Duration) {
	fix := r.replaceKubeconfigCommand()
	timeLeft := expiresAt.Sub(r.Host.Now())
	switch {
	case timeLeft <= 0:
		r.fail("the %s expired on %s", credentialName, formatTime(expiresAt)).fix(fix)
	case timeLeft < warnWithin:
		r.warn("the %s expires on %s, in %s", credentialName, formatTime(expiresAt), timeLeft.Round(time.Minute)).fix(fix)
	default:
		r.ok("the %s is valid until %s", credentialName, formatTime(expiresAt))
	}
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
