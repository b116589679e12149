// Package spelling finds the word that a user probably meant.
package spelling

import "strings"

// Nearest returns the candidate that is most like word, or "" if none is close. Of equally close
// candidates it returns the first.
func Nearest(word string, candidates []string) string {
	const editsMax, partMin = 2, 3
	word = strings.ToLower(word)
	best := ""
	least := editsMax + 2 // worse than any candidate that is close
	for _, candidate := range candidates {
		n := edits(word, candidate)
		if n > min(editsMax, (len(word)+1)/3) { // too many for typing errors, of which a short word may have fewer
			longEnough := min(len(word), len(candidate)) >= partMin
			overlaps := strings.Contains(candidate, word) || strings.HasPrefix(word, candidate)
			if !longEnough || !overlaps {
				continue
			}
			n = editsMax + 1 // an abbreviation or a longer form ranks after every typing error
		}
		if n < least {
			best = candidate
			least = n
		}
	}
	return best
}

// edits counts the insertions, deletions, replacements and swaps of neighbours that turn a into b.
func edits(a, b string) int {
	// row[j] is the distance between a[:i] and b[:j]. previous and before are the rows of i-1 and i-2.
	var before, previous []int
	for i := range len(a) + 1 {
		row := make([]int, len(b)+1)
		for j := range row {
			switch {
			case i == 0 || j == 0:
				row[j] = i + j
			case a[i-1] == b[j-1]:
				row[j] = previous[j-1]
			case i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]: // two neighbours are swapped
				row[j] = 1 + min(previous[j], row[j-1], before[j-2])
			default:
				row[j] = 1 + min(previous[j], row[j-1], previous[j-1])
			}
		}
		before, previous = previous, row
	}
	return previous[len(b)]
}
