package certfiles_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/ops/certfiles"
	"headgate/test/kit/testcert"
)

func pemBlock(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

// Without names, the certificate is a CA.
func certificate(t *testing.T, days int, names ...string) (certPEM, keyPEM string) {
	t.Helper()
	c := testcert.Sign(nil, nil, &x509.Certificate{DNSNames: names, NotAfter: time.Now().AddDate(0, 0, days), IsCA: names == nil})
	return string(testcert.CertificatePEM(c)), string(testcert.KeyPEM(c))
}

// chdirToFiles writes files into a new working directory. A content that starts with "-> " makes a symbolic link.
func chdirToFiles(t *testing.T, files map[string]string) {
	t.Helper()
	t.Chdir(t.TempDir())
	for path, content := range files {
		err := os.MkdirAll(filepath.Dir(path), 0o700)
		if err != nil {
			t.Fatal(err)
		}
		if target, isLink := strings.CutPrefix(content, "-> "); isLink {
			err = os.Symlink(target, path)
		} else {
			err = os.WriteFile(path, []byte(content), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func traefikEntry(domain, chain, key string) string {
	encode := base64.StdEncoding.EncodeToString
	return fmt.Sprintf(`{"domain": {"main": %q, "sans": ["www.a.test"]}, "certificate": %q, "key": %q, "Store": "default"}`,
		domain, encode([]byte(chain)), encode([]byte(key)))
}

// certbot keeps all versions in archive/, and links the current one into live/. Whichever path is given, only the current one may be
// found.
func TestCertbotFolder(t *testing.T) {
	issuer, _ := certificate(t, 900)
	leaf, key := certificate(t, 60, "a.test")
	old, oldKey := certificate(t, -30, "a.test")
	files := map[string]string{
		"le/archive/a.test/fullchain1.pem": old + issuer, "le/archive/a.test/privkey1.pem": oldKey,
		"le/live/README": "text", "le/accounts/x/private_key.json": "{}",
	}
	for name, content := range map[string]string{"cert": leaf, "chain": issuer, "fullchain": leaf + issuer, "privkey": key} {
		files["le/archive/a.test/"+name+"2.pem"] = content
		files["le/live/a.test/"+name+".pem"] = "-> ../../archive/a.test/" + name + "2.pem"
	}
	chdirToFiles(t, files)
	for _, paths := range []string{"le", "le/live", "le/live/a.test", "le/live/a.test/privkey.pem le/live/a.test/fullchain.pem"} {
		found := certfiles.Read(strings.Fields(paths), nil)
		if len(found) != 1 {
			t.Fatalf("%s: got %d results, want 1", paths, len(found))
		}
		if string(found[0].Chain) != leaf+issuer || string(found[0].Key) != key {
			t.Errorf("%s: want the current full chain and its key; the error is %v", paths, found[0].Err)
		}
	}
}

func threeLevelChain(t *testing.T) (root, intermediate, leaf, key string) {
	t.Helper()
	top := testcert.Issue(nil, "root")
	middle := testcert.Issue(top, "intermediate")
	bottom := testcert.Issue(middle, "", "a.test")
	text := func(c *tls.Certificate) string { return string(testcert.CertificatePEM(c)) }
	return text(top), text(middle), text(bottom), string(testcert.KeyPEM(bottom))
}

// The chain must be assembled in the right order from separate or unordered files, leaving out unrelated CAs.
func TestTheFilesOfACommercialCA(t *testing.T) {
	root, intermediate, leaf, key := threeLevelChain(t)
	unrelated, _ := certificate(t, 900)
	chdirToFiles(t, map[string]string{
		"zip/a.crt": leaf, "zip/a.key": key, "zip/a.ca-bundle": root + unrelated + intermediate,
		"root.crt": root, "intermediate.crt": intermediate, "reversed.pem": root + intermediate + leaf,
	})
	for _, paths := range []string{
		"zip", "zip/a.ca-bundle zip/a.key zip/a.crt", "zip/a.crt zip/a.key root.crt intermediate.crt", "reversed.pem zip/a.key",
	} {
		found := certfiles.Read(strings.Fields(paths), nil)
		if len(found) != 1 {
			t.Fatalf("%s: got %d results, want 1", paths, len(found))
		}
		if string(found[0].Chain) != leaf+intermediate+root {
			t.Errorf("%s: want one chain from the leaf to the root; the error is %v", paths, found[0].Err)
		}
	}
}

func TestOneFileWithKeyAndChainFromWindows(t *testing.T) {
	leaf, key := certificate(t, 60, "a.test")
	// The file has a byte order mark, the text that OpenSSL adds when it converts a PKCS#12 file, and CRLF line endings.
	text := "\ufeffBag Attributes\r\n" + strings.ReplaceAll(key+leaf, "\n", "\r\n")
	found := certfiles.Read([]string{certfiles.Stdin}, strings.NewReader(text))
	if len(found) != 1 {
		t.Fatalf("got %d results, want 1", len(found))
	}
	if string(found[0].Chain) != leaf || string(found[0].Key) != key {
		t.Errorf("want the certificate and its key as plain PEM; the error is %v", found[0].Err)
	}
}

func TestTraefikACMEFile(t *testing.T) {
	short, shortKey := certificate(t, 30, "a.test")
	long, longKey := certificate(t, 60, "b.test")
	text := fmt.Sprintf(`{"dns": {"Account": null, "Certificates": null}, "le": {"Account": {"Email": "x"}, "Certificates": [%s, %s, %s]}}`,
		traefikEntry("a.test", short, shortKey), traefikEntry("b.test", long, longKey), traefikEntry("c.test", "nonsense", longKey))
	found := certfiles.Read([]string{certfiles.Stdin}, strings.NewReader(text))
	if len(found) != 3 {
		t.Fatalf("got %d results, want 3", len(found))
	}
	// Read returns the errors first, and then the certificates with the latest expiry first.
	if found[0].Source != `standard input, resolver "le", domain "c.test"` ||
		!strings.Contains(fmt.Sprint(found[0].Err), "field certificate") {
		t.Errorf("want the damaged entry first, with the name of its invalid field; got %s: %v", found[0].Source, found[0].Err)
	}
	if string(found[1].Chain) != long || string(found[1].Key) != longKey || string(found[2].Chain) != short {
		t.Error("the good entries are not returned with the longest-lasting first")
	}
}

func TestInvalidInputsGiveHelpfulErrors(t *testing.T) {
	issuer, _ := certificate(t, 900)
	leaf, key := certificate(t, 60, "a.test")
	_, otherKey := certificate(t, 60, "a.test")
	der, _ := pem.Decode([]byte(leaf))
	chdirToFiles(t, map[string]string{
		// These files are valid, but the cases combine them wrongly.
		"a.crt": leaf, "a.key": key, "other.key": otherKey, "chain.pem": issuer,

		"a.der":      string(der.Bytes),
		"locked.key": pemBlock("ENCRYPTED PRIVATE KEY", []byte("x")),
		"cut.key":    key[:len(key)/2],
		"bad.crt":    pemBlock("CERTIFICATE", []byte("x")),

		"empty.json": "",
		"v1.json":    `{"Account": {}, "Certificates": []}`, // the format of Traefik 1
		"none.json":  `{"le": {}}`,
		"other.json": `{"name": "x"}`,
		"cut.json":   `{"le": {"Certificates": [{"key": "c2VjcmV0`,

		"texts/notes.txt":    "x",
		"copied/privkey.pem": "-> ../../archive/privkey1.pem",
		"loop/again":         "-> .",
	})
	for paths, want := range map[string]string{
		"a.crt other.key": "a.crt: the key in other.key does not belong to this certificate",
		"a.crt":           "a.crt: no private key was found",
		"a.key":           "a.key: it holds a private key, but no certificate was found",
		"chain.pem a.key": "chain.pem: it holds only certificates of CAs",
		"locked.key":      "locked.key: the key is encrypted",
		"cut.key":         "the PEM block is damaged",
		"bad.crt":         "bad.crt: it holds a certificate that cannot be read",
		"a.der":           "a.der: it is neither Traefik's acme.json nor",
		"empty.json":      "empty.json: it is empty",
		"v1.json":         "Traefik 1",
		"none.json":       "none.json: it holds no certificates",
		"other.json":      "other.json: it is JSON, but not an acme.json",
		"cut.json":        "cut.json: it is not valid JSON",
		"missing":         "missing: no such file or directory",
		"texts":           "texts: the folder has no certificate",
		"loop":            "loop: the folder has no certificate",
		"copied":          "copied/privkey.pem: it is a link to a file that does not exist",
	} {
		var messages bytes.Buffer
		found := certfiles.Read(strings.Fields(paths), nil)
		for _, f := range found {
			fmt.Fprintf(&messages, "%s: %v\n", f.Source, f.Err)
		}
		if len(found) != 1 || !strings.Contains(messages.String(), want) {
			t.Errorf("%s: want one error with %q, got\n%s", paths, want, &messages)
		}
		startOfPEMKey := strings.Split(key, "\n")[1][:20] // from the line after BEGIN
		const keyInCutJSON = "c2VjcmV0"
		if strings.Contains(messages.String(), startOfPEMKey) || strings.Contains(messages.String(), keyInCutJSON) {
			t.Errorf("%s: the error must not quote a key:\n%s", paths, &messages)
		}
	}
}
