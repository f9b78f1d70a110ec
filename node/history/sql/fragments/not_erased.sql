LEFT JOIN (SELECT device, max(cutoff) AS erased_before FROM erasures GROUP BY device) AS erased USING (device)
WHERE received >= ifNull(erased_before, 0)
