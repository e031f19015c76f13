"""Options files, which control who may use a feature, reserve seats and set limits.

Module map:

    reader        parse and validate a file
    name_forms    expand the lists, quotes and domains in a rule's name
    names         match rules against a client
    addresses     expand IPv6 addresses and patterns for matching
    networks      parse and index networks and address ranges
    selection     find the features and license lines that a rule applies to
    named_users   read and check the lists of named users
    lint          explain why a name can never match
    user_domains  find users who are named both with and without a domain
    joined_lines  detect options hidden by missing line breaks
    coverage      find the license lines that a rule with a qualifier leaves open
    findings      the type for anything that is wrong with a file
    checks        list all findings for a file and its license
"""
