package store

import (
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

// FrontLog returns the number of the front log ring that the metadata name, or zero for none.
func FrontLog(r *Store) (number uint64, err error) {
	err = r.meta.view(func(tx *bbolt.Tx) error {
		if !namesFrontLog(tx) {
			return nil
		}
		d, err := record(tx, bucketReplica, keyFrontLog)
		if err != nil {
			return err
		}
		if number = d.uint(); !d.finish() {
			return corrupt("what the metadata say of the front log is damaged")
		}
		return nil
	})
	return number, err
}

// NameFrontLog durably records the number of a front log ring, or zero for none. It may be called concurrently with any
// other method.
func NameFrontLog(r *Store, number uint64) error {
	if err := r.core.usable(); err != nil {
		return err
	}
	named, err := FrontLog(r)
	if err != nil || named == number {
		return err
	}
	err = guarded("name the front log", func() error {
		return r.meta.db.Update(func(tx *bbolt.Tx) error {
			d, err := record(tx, bucketReplica, keyIdentity)
			if err != nil {
				return err
			}
			id := d.identity()
			if number == 0 {
				err = tx.Bucket([]byte(bucketReplica)).Delete([]byte(keyFrontLog))
			} else {
				err = put(tx, bucketReplica, []byte(keyFrontLog), binary.AppendUvarint([]byte{recordVersion}, number))
			}
			return errors.Join(err, putIdentity(tx, id))
		})
	})
	if err != nil {
		return r.core.fail(fmt.Errorf("name the front log in the metadata: %w", err))
	}
	return nil
}
