package settings

import (
	"headgate/config"
)

// Keys lists the keys that the file has, in their order.
func (f *File) Keys() []string {
	var keys []string
	for _, e := range f.entries {
		keys = append(keys, e.key)
	}
	return keys
}

// Derived returns what was passed to Derive for a key. origin is "" if the file lacks the key.
func (f *File) Derived(key string) (origin string, texts []string) {
	for _, e := range f.entries {
		if e.key == key {
			return e.origin, e.texts
		}
	}
	return "", nil
}

// DeriveClasses writes the key ingressClasses.
func (f *File) DeriveClasses(origin string, classes []config.IngressClass) error {
	f.IngressClasses = classes
	if err := f.WriteList("ingressClasses", origin); err != nil {
		return err
	}
	return f.Check()
}

func (f *File) classAddresses() []string {
	var all []string
	for _, class := range f.IngressClasses {
		for _, address := range class.Addresses {
			all = append(all, address.String())
		}
	}
	return all
}
