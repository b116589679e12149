package quantity

import "fmt"

// Count formats a number with its noun, as "1 directory" or "2 directories".
func Count[N ~int | ~int64 | ~uint32 | ~uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
