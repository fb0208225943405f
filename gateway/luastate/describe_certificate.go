package luastate

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"strings"
	"time"

	"headgate/gateway/filter"
)

// This file describes JSON objects that the daemon sends to the proxy, for commands such as `headgate diff`. A value of the type fields is
// one such object, and read[T] decodes one of its fields. Settings.Add takes a name, a value and a default value.

// shownDigits is the number of hex digits of a fingerprint that are shown, which is enough to tell certificates apart.
const shownDigits = 16

// describeCertificate turns an encoded certificate into human-readable settings. The private key is added as a secret,
// so that a comparison reveals only whether it has changed.
func describeCertificate(object fields) filter.Settings {
	var settings filter.Settings
	var fingerprints []string
	rest := []byte(read[string](object, fieldChain))
	for {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			break
		}
		// Only the first certificate of the chain, the leaf, is described in detail.
		isFirst := len(fingerprints) == 0
		if leaf, err := x509.ParseCertificate(block.Bytes); err == nil && isFirst {
			settings = settings.Add("names", strings.Join(leaf.DNSNames, ", "), "")
			settings = settings.Add("valid until", leaf.NotAfter.UTC().Format(time.RFC3339), "")
			settings = settings.Add("serial number", leaf.SerialNumber.Text(16), "")
		}
		sum := sha256.Sum256(block.Bytes)
		fingerprints = append(fingerprints, hex.EncodeToString(sum[:])[:shownDigits]+"…")
	}
	return settings.Add("SHA-256 of the chain", strings.Join(fingerprints, " "), "").AddSecret("private key", read[string](object, fieldKey))
}

// describeSettings turns the encoded global settings into human-readable settings, named after the keys of headgate.yaml.
func describeSettings(object fields) filter.Settings {
	const defaultHTTPSPort = "443"
	httpsPort := filter.Number(read[int64](object, fieldRedirectPort), defaultHTTPSPort) // Number returns its second argument for 0.
	settings := filter.Settings{}.Add("publish.httpsPort", httpsPort, defaultHTTPSPort)
	settings = describeGlobalRules(settings, object)
	settings = settings.Add("noTLSRedirectLocations", strings.Join(read[[]string](object, fieldNoTLSRedirect), " "), "")
	// On these hostnames, the proxy removes the session cookie of a login before it forwards a request.
	for _, name := range read[[]string](object, fieldLoginHosts) {
		if name == "" {
			name = "all hosts"
		}
		settings = settings.Add("login cookies on "+name, "withheld from backends", "")
	}
	return settings.Add("defaultCertificate", read[string](object, fieldDefaultCertificate), "")
}
