package bundle

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"k8s.io/client-go/tools/clientcmd/api"

	"headgate/api/vipclient"
	"headgate/component/acme/dns01"
	"headgate/config"
	"headgate/gateway/pki"
	"headgate/group/gossip"
	"headgate/internal/account"
	"headgate/internal/textfile"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
	"headgate/sync/telemetry/tracing"
)

// learnSecrets tells the scrubber this host's secrets, so that the scrubber can remove them from the files of a support bundle.
//
// Unreadable files are skipped. Their secrets could only get into the bundle through the output of headgate's processes, and those
// processes redact their secrets themselves.
func learnSecrets(s *scrubber, c config.Config) {
	learnGossipKeys(s, c.Gossip.KeyFile)
	// The daemon's user owns RuntimeDir and StateDir, and could plant a symlink there to a file that only root may read. So AsOwner
	// runs the function with that user's file permissions.
	_ = account.AsOwner(func() error {
		learnGossipKeys(s, vipclient.PathsOf(c).Keyring)
		learnFile(s, filepath.Join(c.StateDir, "default.key"))
		return filepath.WalkDir(assemble.PathsOf(c).TLS, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				learnPrivateKeys(s, path)
			}
			return nil
		})
	}, c.RuntimeDir, c.StateDir)
	// The administrator's scripts may take a token as an argument.
	for _, command := range [][]string{c.VIP.Notify, c.VIP.Hook} {
		for n, argument := range command {
			if n > 0 && len(argument) >= minSecretArgumentLength {
				s.learn(argument)
			}
		}
	}
	for _, kubeconfig := range c.Kubeconfigs() {
		learnKubeconfig(s, kubeconfig)
	}
	for _, peer := range c.BGP.Peers {
		learnFile(s, peer.PasswordFile)
	}
	learnACMECredentials(s, c.ACME)
	learnPrivateKeys(s, c.Metrics.Remote.KeyFile)
	learnTracingHeaders(s, c.Tracing.HeadersFile)
}

// learnTracingHeaders registers the value of every header that is sent to the trace collector. For a value such as "Bearer TOKEN", it
// also registers the last word, because a collector's error message may quote the token alone.
func learnTracingHeaders(s *scrubber, path string) {
	text, err := readFile(path)
	if err != nil {
		return
	}
	headers, err := tracing.ParseHeaders(path, text)
	if err != nil {
		return
	}
	for _, values := range headers {
		for _, value := range values {
			s.learn(value)
			lastWord := value[strings.LastIndex(value, " ")+1:]
			s.learn(lastWord)
		}
	}
}

func learnACMECredentials(s *scrubber, settings config.ACME) {
	for _, path := range []string{settings.EAB.KeyFile, settings.DNS.RFC2136.KeyFile, settings.DNS.CloudflareTokenFile} {
		text, err := readFile(path)
		if err != nil {
			continue
		}
		// Decode the file as the ACME client does, so that a byte order mark does not become part of the secret.
		if decoded, err := textfile.Decode(text); err == nil {
			s.learn(string(decoded))
		}
	}
	learnAcmeShVariables(s, settings.DNS.AcmeSh.CredentialsFile)
}

// learnAcmeShVariables registers every value in the credentials file of acme.sh, because each provider names its secrets differently.
// If a value is the path of a file, as in NSUPDATE_KEY=/etc/headgate/update.key, the content of that file is the secret.
func learnAcmeShVariables(s *scrubber, path string) {
	text, err := readFile(path)
	if err != nil {
		return
	}
	variables, err := dns01.ParseVariables(text)
	if err != nil {
		return
	}
	for _, variable := range variables {
		if file := variable.File("/"); file != "" {
			learnFile(s, file)
		} else {
			s.learn(variable.Value)
		}
	}
}

// minSecretArgumentLength is the length from which an argument of the commands vip.notify and vip.hook is treated as a secret. Shorter
// arguments are usually ordinary words.
const minSecretArgumentLength = 8

func learnGossipKeys(s *scrubber, path string) {
	secrets, err := gossip.ReadSecretFile(path)
	if err != nil {
		return
	}
	for _, secret := range secrets {
		s.learn(secret.Reveal())
	}
}

func learnFile(s *scrubber, path string) {
	if text, err := readFile(path); err == nil {
		s.learn(string(text))
	}
}

// learnPrivateKeys registers the private keys in a PEM file, but not its certificates, which are public.
func learnPrivateKeys(s *scrubber, path string) {
	text, err := readFile(path)
	if err != nil {
		return
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if strings.Contains(block.Type, "PRIVATE KEY") {
			s.learn(string(pem.EncodeToMemory(block)))
		}
	}
}

func learnKubeconfig(s *scrubber, path string) {
	c, err := kubewatch.ReadKubeconfig(path)
	if err != nil {
		return
	}
	for _, user := range c.AuthInfos {
		learnUser(s, user)
	}
	for _, cluster := range c.Clusters {
		if u, err := url.Parse(cluster.Server); err == nil {
			password, _ := u.User.Password()
			s.learn(password)
		}
	}
}

func learnUser(s *scrubber, user *api.AuthInfo) {
	s.learn(user.Token)
	s.learn(user.Password)
	s.learn(string(user.ClientKeyData))
	for _, file := range []string{user.TokenFile, user.ClientKey} {
		if file != "" {
			learnFile(s, file)
		}
	}
	if user.Exec != nil {
		for _, e := range user.Exec.Env {
			s.learn(e.Value)
		}
	}
	if user.AuthProvider != nil {
		for _, value := range user.AuthProvider.Config {
			s.learn(value)
		}
	}
}

func kubeconfigSummary(s *scrubber, path string) ([]byte, error) {
	c, err := kubewatch.ReadKubeconfig(path)
	if err != nil {
		return nil, fmt.Errorf("read the kubeconfig: %w", err)
	}
	var b strings.Builder
	if info, err := os.Stat(path); err == nil {
		fmt.Fprintf(&b, "file %s, mode %04o, changed %s\ncurrent-context %s\n",
			path, info.Mode().Perm(), info.ModTime().UTC().Format(time.RFC3339), c.CurrentContext)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Clusters)) {
		cluster := c.Clusters[name]
		fmt.Fprintf(&b, "cluster %s: server %s, CA of %d bytes %s, insecure %v\n", name, withoutPassword(cluster.Server),
			len(cluster.CertificateAuthorityData), cluster.CertificateAuthority, cluster.InsecureSkipTLSVerify)
	}
	for _, name := range slices.Sorted(maps.Keys(c.AuthInfos)) {
		fmt.Fprintf(&b, "user %s:%s\n", name, userSummary(s, c.AuthInfos[name]))
	}
	return []byte(b.String()), nil
}

func userSummary(s *scrubber, user *api.AuthInfo) string {
	var b strings.Builder
	writeHashed := func(label, value string) {
		if value != "" {
			fmt.Fprintf(&b, " %s %s", label, s.placeholderFor(value))
		}
	}
	writeHashed("token", user.Token)
	writeHashed("password", user.Password)
	writeHashed("client-key", string(user.ClientKeyData))
	if user.TokenFile != "" {
		fmt.Fprintf(&b, " tokenFile %s", user.TokenFile)
	}
	if leaf := pki.FirstCertificate(user.ClientCertificateData); leaf != nil {
		fmt.Fprintf(&b, " certificate of %s until %s", leaf.Subject, leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	if user.Exec != nil {
		fmt.Fprintf(&b, " plug-in %s", user.Exec.Command)
	}
	return b.String()
}

func withoutPassword(server string) string {
	u, err := url.Parse(server)
	if err != nil {
		return "(no URL)"
	}
	return u.Redacted()
}

func describeConfig(s *scrubber, c config.Config, file string) ([]byte, error) {
	var b strings.Builder
	fmt.Fprintf(&b, "# in force after file, environment and flags; file %s. Only what differs from the defaults.\n", file)
	for _, k := range config.Default().Changes(c) {
		text, err := json.Marshal(c.RedactedValue(k.Name, s.placeholderFor))
		if err != nil {
			return nil, fmt.Errorf("write %s: %w", k.Name, err)
		}
		fmt.Fprintf(&b, "%s = %s\n", k.Name, text)
	}
	return []byte(b.String()), nil
}
