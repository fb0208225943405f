package doctor

import (
	"context"

	"headgate/sync/source/geoip"
)

// checkGeoIPDatabase checks that the daemon's account can read the country database. A failure is only a warning, because the daemon
// keeps using the last good database. Without any, only the routes whose policies filter by country fail closed.
func (r *checker) checkGeoIPDatabase(context.Context) {
	path := r.Config.GeoIPDatabase
	if path == "" {
		return
	}
	read := func() error {
		_, err := geoip.Read(path)
		return err
	}
	var err error
	if daemon, ok := r.daemonAccount(); ok {
		err = daemon.WithFileAccess(read)
	} else {
		err = read()
	}
	if err != nil {
		r.warn("put a database of countries at geoipDatabase, and let the user headgate read it", "the GeoIP database cannot be used: %v", err)
		return
	}
	r.ok("%s is a database of countries", path)
}
