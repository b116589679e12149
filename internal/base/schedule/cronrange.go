package schedule

import (
	"cmp"
	"regexp"
	"strconv"
	"strings"
)

var cronRange = regexp.MustCompile(`^(\d{1,3})(?:-(\d{1,3}))?(?:/(\d{1,3}))?$`)

// listLooseRanges replaces each range that wraps around, and begins or ends outside its field, by a list of its values.
// An example is 24-6 for the hours 0 to 6. The library refuses such ranges, but earlier releases have stored them.
func listLooseRanges(fields []string) string {
	bounds := [5]struct{ low, high int }{{0, 59}, {0, 23}, {1, 31}, {1, 12}, {0, 7}}
	var line []string
	for i, field := range fields {
		var terms []string
		for term := range strings.SplitSeq(field, ",") {
			terms = append(terms, listLooseRange(term, bounds[i].low, bounds[i].high)...)
		}
		line = append(line, strings.Join(terms, ","))
	}
	return strings.Join(line, " ")
}

// listLooseRange does that for one term of a field whose values go from low to high.
func listLooseRange(term string, low, high int) (values []string) {
	parts := cronRange.FindStringSubmatch(term)
	if parts == nil {
		return []string{term}
	}
	// The pattern admits only numbers. A value with a step runs to the end of its field.
	first, _ := strconv.Atoi(parts[1])
	last, _ := strconv.Atoi(cmp.Or(parts[2], strconv.Itoa(high)))
	step, _ := strconv.Atoi(cmp.Or(parts[3], "1"))
	size := high - low + 1
	end := last + size // as if the values went on after high

	isRange := parts[2] != "" || parts[3] != ""
	wraps := first > last && last <= high && first <= end
	isLoose := first > high || last < low
	stepFits := step == 1 || (step > 1 && first+step <= end) // earlier releases refuse a longer one
	if !isRange || !wraps || !isLoose || !stepFits {
		return []string{term}
	}
	for value := first; value <= end; value += step {
		values = append(values, strconv.Itoa((value-low)%size+low))
	}
	return values
}
