package store

import (
	"slices"
	"strings"
	"sync"

	"go.etcd.io/bbolt"
)

// keyLostChecksums is the record of [lostChecksums]. It is missing while there are none.
const keyLostChecksums = "lost-checksums"

// lostChecksums names the checksum files that were found missing, for as long as blocks lack checksums. It does not
// follow the blocks of those layers, because merges move them, and the same scrub gives all others their checksums too.
type lostChecksums struct {
	mu    sync.Mutex // taken last
	names []string   // the first ones, sorted
}

func (c *lostChecksums) current() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.names)
}

func (c *lostChecksums) set(names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.names = names
}

func (c *lostChecksums) add(name string) {
	names := append(c.current(), name)
	slices.Sort(names)
	names = slices.Compact(names)
	c.set(names[:min(len(names), namedFilesMax)])
}

func (c *lostChecksums) store(tx *bbolt.Tx) error {
	record := appendString([]byte{recordVersion}, strings.Join(c.current(), " "))
	return put(tx, bucketMain, []byte(keyLostChecksums), record)
}

func (c *lostChecksums) load(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyLostChecksums)) == nil {
		return nil
	}
	d, err := readRecord(tx, bucketMain, keyLostChecksums)
	if err == nil {
		c.set(strings.Fields(d.string()))
	}
	return err
}

// gather clears the list of lost checksum files once all blocks have checksums again. The function lacking reports
// whether some block still has none. If gather has cleared the list, it returns the function with which a checkpoint
// deletes the list's record. Otherwise it returns nil.
func (c *lostChecksums) gather(lacking func() bool) func(*bbolt.Tx) error {
	if len(c.current()) == 0 || lacking() {
		return nil
	}
	c.set(nil)
	return func(tx *bbolt.Tx) error { return tx.Bucket([]byte(bucketMain)).Delete([]byte(keyLostChecksums)) }
}
