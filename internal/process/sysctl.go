package process

import (
	"os"
	"path/filepath"
	"strings"
)

// Sysctl returns a kernel setting by its path, such as "net/ipv4/ip_forward". The path of an interface's setting may contain dots.
func (fs FS) Sysctl(path string) (string, error) {
	text, err := os.ReadFile(fs.sysctlFile(path))
	return strings.TrimSpace(string(text)), err
}

func (fs FS) SetSysctl(path, value string) error {
	return os.WriteFile(fs.sysctlFile(path), []byte(value), 0o644)
}

func (fs FS) sysctlFile(path string) string { return filepath.Join(string(fs), "sys", path) }
