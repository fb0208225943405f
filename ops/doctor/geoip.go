package doctor

import (
	"context"

	"headgate/sync/source/geoip"
)

// countries only warns: the daemon goes on with the last good database, and without one closes only the policies that need it.
func (r *run) countries(context.Context) {
	path := r.Config.GeoIPDatabase
	if path == "" {
		return
	}
	read := func() error {
		_, err := geoip.Read(path)
		return err
	}
	var err error
	if daemon, ok := r.daemon(); ok {
		err = daemon.Look(read)
	} else {
		err = read()
	}
	if err != nil {
		r.warn("put a database of countries at geoipDatabase, and let the user headgate read it", "the GeoIP database cannot be used: %v", err)
		return
	}
	r.ok("%s is a database of countries", path)
}
