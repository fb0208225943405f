// Package hostca provides the certificate authorities that the host trusts now. crypto/x509 reads them only once, so a long-running
// process would miss an added CA, and keep trusting a removed one.
package hostca

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
)

//nolint:gochecknoglobals // the trust store belongs to the host, and one copy serves the whole process
var loaded struct {
	sync.Mutex
	files []os.FileInfo
	pool  *x509.CertPool
}

// Pool returns the same pool until a bundle or a folder of CAs changes. Do not modify it. Outside Linux it returns nil, which selects
// the platform's verifier.
func Pool() *x509.CertPool {
	if runtime.GOOS != "linux" {
		return nil
	}
	bundles, folders := locations()
	loaded.Lock()
	defer loaded.Unlock()
	var files []os.FileInfo
	for _, path := range slices.Concat(bundles, folders) {
		if info, err := os.Stat(path); err == nil {
			files = append(files, info)
		}
	}
	if loaded.pool == nil || !slices.EqualFunc(files, loaded.files, isUnchanged) {
		loaded.pool, loaded.files = read(bundles, folders), files
		if loaded.pool.Equal(x509.NewCertPool()) {
			loaded.files = nil // The process may have been out of file descriptors, so the next call reads again.
		}
	}
	return loaded.pool
}

func isUnchanged(a, b os.FileInfo) bool {
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// locations must agree with crypto/x509, on which earlier releases relied.
func locations() (bundles, folders []string) {
	bundles = []string{
		"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem", "/etc/pki/tls/cacert.pem",
		"/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem",
	}
	folders = []string{"/etc/ssl/certs", "/etc/pki/tls/certs"}
	if file := os.Getenv("SSL_CERT_FILE"); file != "" {
		bundles = []string{file}
	}
	if list := os.Getenv("SSL_CERT_DIR"); list != "" {
		folders = filepath.SplitList(list)
	}
	return bundles, folders
}

func read(bundles, folders []string) *x509.CertPool {
	pool := x509.NewCertPool()
	seen := map[string]bool{} // Most entries of a folder are symlinks to the same files.
	add := func(path string) bool {
		text, err := os.ReadFile(path)
		if err == nil && !seen[string(text)] {
			seen[string(text)] = true
			pool.AppendCertsFromPEM(text)
		}
		return err == nil
	}
	for _, path := range bundles {
		if add(path) {
			break
		}
	}
	for _, folder := range folders {
		entries, _ := os.ReadDir(folder) // Each host has only some of the folders.
		for _, entry := range entries {
			add(filepath.Join(folder, entry.Name()))
		}
	}
	return pool
}
