package store

import (
	"fmt"

	"go.etcd.io/bbolt"
)

// frontLogFormat was the format of a store of release 0.2.0 while it named a front log. Otherwise the format of earlier
// releases is recordVersion.
const frontLogFormat = 3

// upgrade durably gives the metadata of an earlier release the current format. It must precede every change to the
// store. The other records stay as they are: that of an object then means that all its blocks are unproven.
func (m *metadata) upgrade() error {
	var id Identity
	current := false
	err := m.view(func(tx *bbolt.Tx) error {
		d, err := readRecord(tx, bucketMain, keyIdentity)
		if err == nil {
			id, current = d.identity(), tx.Bucket([]byte(bucketMain)).Get([]byte(keyIdentity))[0] == formatVersion
		}
		return err
	})
	if err != nil || current {
		return err
	}
	if err := m.update(func(tx *bbolt.Tx) error { return putIdentity(tx, id) }); err != nil {
		return fmt.Errorf("upgrade the metadata to format %d: %w", formatVersion, err)
	}
	return nil
}
