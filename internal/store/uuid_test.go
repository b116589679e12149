package store

import "testing"

// Backups outlive releases.
func TestUUIDsNeverChange(t *testing.T) {
	t.Parallel()
	for got, want := range map[string]string{
		SnapshotUUID(1, 2, 3):               "5b6b7d2d-8f2b-88a9-a19d-5870ff1f656c",
		Identity{History: "h"}.ImageUUID(1): "761e0306-4a08-8399-b823-272fc1f3a967",
	} {
		if got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
