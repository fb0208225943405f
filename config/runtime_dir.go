package config

import (
	"bytes"
	"os"

	"go.yaml.in/yaml/v3"

	"headgate/internal/textfile"
)

// RuntimeDirOf finds runtimeDir in an invalid configuration, so that a daemon that runs with an older one can be asked. It looks at overrides,
// the environment, the file and the default. found is false if that value is invalid, too.
func RuntimeDirOf(file string, overrides []Override) (dir string, found bool) {
	return folderOf("runtimeDir", func(c *Config) *string { return &c.RuntimeDir }, file, overrides)
}

// StateDirOf is the same for stateDir, where the configuration that was accepted last lies.
func StateDirOf(file string, overrides []Override) (dir string, found bool) {
	return folderOf("stateDir", func(c *Config) *string { return &c.StateDir }, file, overrides)
}

// folderOf finds the value of a key. field selects its field of a Config.
func folderOf(key string, field func(*Config) *string, file string, overrides []Override) (dir string, found bool) {
	for _, o := range overrides {
		if text, isText := o.Value.(string); o.Key == key && isText {
			dir = text
		}
	}
	if dir == "" {
		dir = os.Getenv(EnvName(key))
	}
	if dir == "" && file != "" {
		in := foldersIn(file)
		dir = *field(&in)
	}
	c := Default()
	if dir != "" {
		*field(&c) = dir
	}
	for _, e := range validate(&c) {
		if e.Key == key {
			return "", false
		}
	}
	return *field(&c), true
}

// foldersIn reads the two folders from a file that may otherwise be invalid. If it is not YAML, each line is read by itself.
func foldersIn(file string) Config {
	text, err := os.ReadFile(file) //nolint:gosec // the administrator's file
	if err != nil {
		return Config{}
	}
	var c struct {
		RuntimeDir string `yaml:"runtimeDir"`
		StateDir   string `yaml:"stateDir"`
	}
	text, _ = textfile.Decode(text) // what could be read of it counts
	if yaml.Unmarshal(text, &c) != nil {
		for line := range bytes.Lines(text) {
			if bytes.HasPrefix(line, []byte("runtimeDir:")) || bytes.HasPrefix(line, []byte("stateDir:")) {
				_ = yaml.Unmarshal(line, &c) // the mistake may be in this line
			}
		}
	}
	return Config{RuntimeDir: c.RuntimeDir, StateDir: c.StateDir}
}
