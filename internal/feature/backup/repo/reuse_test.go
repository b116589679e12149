package repo

import "testing"

// If the sizes differed, backups would read back all that they reuse.
func TestSizeOfAnObjectIsPredicted(t *testing.T) {
	n := newNode(t)
	for _, packed := range []int{1, agePieceBytes - 1, agePieceBytes, agePieceBytes + 1, 3 * agePieceBytes} {
		sealed, err := encrypt(make([]byte, packed), n.key.identity.Recipient())
		if err != nil || uint64(len(sealed)) != sealedBytes(packed) {
			t.Errorf("%d bytes take %d, not %d: %v", packed, len(sealed), sealedBytes(packed), err)
		}
	}
}
