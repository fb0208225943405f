package settings

import (
	"headgate/config"
)

// A File is the headgate.yaml that a migration generates. It embeds the effective config.Config, including all defaults, while
// f.entries holds only the keys that will be written.

// Keys lists the keys of the generated headgate.yaml, in the order in which they were first set.
func (f *File) Keys() []string {
	var keys []string
	for _, e := range f.entries {
		keys = append(keys, e.key)
	}
	return keys
}

// Lookup returns the values of a key, and its origin: the setting of the old gateway that the key was derived from. origin is "" if
// the key is not set.
func (f *File) Lookup(key string) (origin string, values []string) {
	for _, e := range f.entries {
		if e.key == key {
			return e.origin, e.values
		}
	}
	return "", nil
}

// DeriveClasses sets the key ingressClasses, and validates the resulting configuration.
func (f *File) DeriveClasses(origin string, classes []config.IngressClass) error {
	f.IngressClasses = classes
	// WriteList adds the key to f.entries, with the value that was just stored in the Config. origin says where that value comes from.
	if err := f.WriteList("ingressClasses", origin); err != nil {
		return err
	}
	return f.Check()
}

// classAddresses returns the IP addresses of all ingress classes.
func (f *File) classAddresses() []string {
	var all []string
	for _, class := range f.IngressClasses {
		for _, address := range class.Addresses {
			all = append(all, address.String())
		}
	}
	return all
}
