package nginxproc

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// checkFolderName is no longer than "proxy", the folder that it stands in for, because the path of a socket has at most 107 bytes.
const checkFolderName = "check"

// checkFolder replaces Config.ProxyDir while nginx -t runs. Only this process's user can enter it.
func (p *Proxy) checkFolder() string {
	return filepath.Join(filepath.Dir(p.cfg.ProxyDir), checkFolderName)
}

// testPIDPrefix is followed by the ID of the process that runs nginx -t.
func (p *Proxy) testPIDPrefix() string {
	if p.cfg.ProxyDir == "" {
		return p.cfg.PIDFile + testPIDSuffix
	}
	return filepath.Join(p.checkFolder(), filepath.Base(p.cfg.PIDFile)+testPIDSuffix)
}

// isolatedCopy writes a copy of a configuration that names checkFolder instead of Config.ProxyDir. The caller removes the copy.
//
// nginx -t creates log files and changes the mode of sockets, and follows symbolic links for both. Looking for links first would not be
// enough, because the proxy's user could create one a moment later.
func (p *Proxy) isolatedCopy(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("read the configuration for nginx -t: %w", err)
	}
	if err := os.MkdirAll(p.checkFolder(), 0o700); err != nil {
		return "", fmt.Errorf("make a folder for nginx -t: %w", err)
	}
	// The copy is beside the original, because nginx resolves relative includes from there.
	file, err := os.CreateTemp(filepath.Dir(path), ".check-*.conf")
	if err != nil {
		return "", fmt.Errorf("copy the configuration for nginx -t: %w", err)
	}
	_, err = file.Write(bytes.ReplaceAll(text, []byte(p.cfg.ProxyDir+"/"), []byte(p.checkFolder()+"/")))
	if err := errors.Join(err, file.Close()); err != nil {
		return "", errors.Join(fmt.Errorf("copy the configuration for nginx -t: %w", err), os.Remove(file.Name()))
	}
	return file.Name(), nil
}
