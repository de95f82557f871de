"""Write, seal and verify folders of evidence.

layout, folder, seal                 the files of a bundle, written without and with a signature
timestamps, hsm_signature, reviews   further signatures: an authority's, the HSM's, and people's
previous, scenario                   the bundles before this one
incident, package, package_archive   an incident's folder, and the auditor's package
period_package, verify_event         the package of a period, and one event in it
verify_folder, verify_bundle         verify any folder, and one bundle; start here
verify_approvals, verify_order, verify_timestamps, compare_facts
                                     the parts of that
disclosure, merkle, secret_scan      showing only some records; secrets that got into a journal
"""
