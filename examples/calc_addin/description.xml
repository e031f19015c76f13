<?xml version="1.0" encoding="UTF-8"?>
<description xmlns="http://openoffice.org/extensions/description/2006">
  <identifier value="com.example.acme.risk"/>
  <version value="1.0"/>
  <display-name><name lang="en">Acme Risk</name></display-name>
</description>
