package store

import (
	"fmt"

	"go.etcd.io/bbolt"
)

// frontLogFormat was the format of a store of release 0.2.0 while it named a front log. Otherwise the format of earlier
// releases is recordVersion.
const frontLogFormat = 3

// upgrade durably gives the metadata of an earlier release the current format number, so that earlier releases refuse
// the store. It must precede every change to the store. It rewrites only the identity record. The records of objects
// keep their old form, which is read as an object without any reliable checksum.
func (m *metadata) upgrade() error {
	var id Identity
	current := false
	err := m.view(func(tx *bbolt.Tx) error {
		d, err := readRecord(tx, bucketMain, keyIdentity)
		if err != nil {
			return err
		}
		id = d.identity()
		format := tx.Bucket([]byte(bucketMain)).Get([]byte(keyIdentity))[0]
		current = format == formatVersion
		return nil
	})
	if err != nil || current {
		return err
	}
	if err := m.update(func(tx *bbolt.Tx) error { return putIdentity(tx, id) }); err != nil {
		return fmt.Errorf("upgrade the metadata to format %d: %w", formatVersion, err)
	}
	return nil
}
