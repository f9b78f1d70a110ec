-- The first claim wins. The result is an empty string if there is none.
SELECT argMin(identity, (claimed_at, identity)) FROM claims
