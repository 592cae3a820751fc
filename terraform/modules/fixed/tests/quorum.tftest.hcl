# Each letter is the id of a machine.

variables {
  values  = {}
  workers = 1
}

run "one" {
  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "1"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "the_only_one_replaced" {
  command = plan

  variables {
    masters = 1
    ids     = { masters = ["x"], workers = ["w"] }
    now     = "2"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 0 of 1")
    error_message = "It is not refused for that reason."
  }
}

run "replaced_and_raised" {
  command = plan

  variables {
    masters = 3
    ids     = { masters = ["x", "b", "c"], workers = ["w"] }
    now     = "3"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 0 of 1")
    error_message = "It is not refused for that reason."
  }
}

run "raised_to_three" {
  variables {
    masters = 3
    ids     = { masters = ["a", "b", "c"], workers = ["w"] }
    now     = "4"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "lowered_to_the_first_number" {
  command = plan

  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "5"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 1 of 3")
    error_message = "It is not refused for that reason."
  }
}

run "two_replaced" {
  command = plan

  variables {
    masters = 3
    ids     = { masters = ["a", "x", "y"], workers = ["w"] }
    now     = "6"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 1 of 3")
    error_message = "It is not refused for that reason."
  }
}

run "one_replaced" {
  variables {
    masters = 3
    ids     = { masters = ["a", "x", "c"], workers = ["w"] }
    now     = "7"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "the_next_replaced" {
  variables {
    masters = 3
    ids     = { masters = ["a", "x", "y"], workers = ["w"] }
    now     = "8"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "raised_to_five" {
  variables {
    masters = 5
    ids     = { masters = ["a", "x", "y", "d", "e"], workers = ["w"] }
    now     = "9"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "one_of_five" {
  command = plan

  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "10"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 1 of 5")
    error_message = "It is not refused for that reason."
  }
}

run "lowered_and_replaced" {
  command = plan

  variables {
    masters = 3
    ids     = { masters = ["a", "x", "z"], workers = ["w"] }
    now     = "11"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 2 of 5")
    error_message = "It is not refused for that reason."
  }
}

run "three_of_five" {
  variables {
    masters = 3
    ids     = { masters = ["a", "x", "y"], workers = ["w"] }
    now     = "12"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "one_of_three" {
  command = plan

  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "13"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 1 of 5")
    error_message = "It is not refused for that reason."
  }
}

run "confirmed" {
  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "14"
  }

  plan_options {
    replace = [terraform_data.quorum]
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "stays_at_one" {
  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "15"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "raised_again" {
  variables {
    masters = 3
    ids     = { masters = ["a", "b", "c"], workers = ["w"] }
    now     = "16"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "the_confirmation_counted_once" {
  command = plan

  variables {
    masters = 1
    ids     = { masters = ["a"], workers = ["w"] }
    now     = "17"
  }

  assert {
    condition     = strcontains(one(output.refusals), "keeps 1 of 3")
    error_message = "It is not refused for that reason."
  }
}
